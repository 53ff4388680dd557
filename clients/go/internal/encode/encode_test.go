package encode

import (
	"encoding/json"
	"testing"
)

func TestOnlyInvalidTextIsOmitted(t *testing.T) {
	type fields struct{ Shown, hidden string }
	for _, value := range []any{"a\ufffdb", json.RawMessage(`"a\ufffdb"`), []byte("\xff"), fields{`\ufffd`, "\xff"}} {
		if _, omitted := Result(value); omitted != "" {
			t.Errorf("%#v: %s", value, omitted)
		}
	}
	for _, value := range []any{"a\xffb", &fields{Shown: "\xff"}, map[string]int{"\xff": 1}, json.RawMessage("\"\xff\"")} {
		if _, omitted := Result(value); omitted == "" {
			t.Errorf("%#v isn't omitted", value)
		}
	}
}
