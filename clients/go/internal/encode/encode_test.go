package encode

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

type invalidText struct{}

func (invalidText) MarshalText() ([]byte, error) { return []byte("\xff"), nil }

func TestResultsFollowTheRulesOfEncodingJSON(t *testing.T) {
	data, omitted := Result(struct {
		Text  string
		List  []int
		Took  time.Duration
		Count int `json:",omitempty"`
		Keys  map[string]int
	}{Text: "<&>", Took: 5, Keys: map[string]int{"b": 1, "a": 2}})
	if want := `{"Text":"<&>","List":null,"Took":5,"Keys":{"a":2,"b":1}}`; string(data) != want {
		t.Errorf("got %s (%s), want %s", data, omitted, want)
	}
}

func TestOnlyInvalidTextIsOmitted(t *testing.T) {
	type fields struct{ Shown, hidden string }
	for _, value := range []any{"a\ufffdb", json.RawMessage(`"a\ufffdb"`), []byte("\xff"), fields{`\ufffd`, "\xff"}} {
		if _, omitted := Result(value); omitted != "" {
			t.Errorf("%#v: %s", value, omitted)
		}
	}
	for _, value := range []any{"a\xffb", &fields{Shown: "\xff"}, map[string]int{"\xff": 1}, json.RawMessage("\"\xff\""), invalidText{}} {
		if _, omitted := Result(value); !strings.Contains(omitted, "UTF-8") {
			t.Errorf("%#v has the reason %q", value, omitted)
		}
	}
}
