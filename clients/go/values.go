package quorate

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"quorate.invalid/quorate/internal/encode"
)

// Bytes is binary data in the JSON format of Python's tasks: URL-safe Base64. It also reads standard Base64.
type Bytes []byte

// MarshalText implements [encoding.TextMarshaler].
func (b Bytes) MarshalText() ([]byte, error) { return base64.URLEncoding.AppendEncode(nil, b), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (b *Bytes) UnmarshalText(text []byte) (err error) {
	*b, err = base64.RawURLEncoding.DecodeString(strings.NewReplacer("+", "-", "/", "_", "=", "").Replace(string(text)))
	return err
}

// Duration is a [time.Duration] in the JSON format of Python's timedelta, such as "PT1M30S". It keeps microseconds.
type Duration time.Duration

var durationPattern = regexp.MustCompile(`^(-?)P(?:(\d+)Y)?(?:(\d+)W)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?$`)

// MarshalText implements [encoding.TextMarshaler].
func (d Duration) MarshalText() ([]byte, error) {
	sign, length, day := "", time.Duration(d).Abs(), 24*time.Hour
	if d < 0 {
		sign = "-"
	}
	seconds := strconv.FormatFloat(float64((length%day).Microseconds())/1e6, 'f', -1, 64)
	return fmt.Appendf(nil, "%sP%dDT%sS", sign, length/day, seconds), nil
}

// UnmarshalText implements [encoding.TextUnmarshaler].
func (d *Duration) UnmarshalText(text []byte) error {
	parts := durationPattern.FindStringSubmatch(string(text))
	if parts == nil || strings.Join(parts[2:], "") == "" {
		return fmt.Errorf("%q isn't an ISO 8601 duration, such as PT1M30S", text)
	}
	var hours float64
	for i, unit := range []float64{365 * 24, 7 * 24, 24, 1} {
		count, _ := strconv.ParseFloat("0"+parts[2+i], 64)
		hours += count * unit
	}
	parsed, err := time.ParseDuration(fmt.Sprintf("%s%.0fh0%sm0%ss", parts[1], hours, parts[6], parts[7]))
	*d = Duration(parsed)
	return err
}

func marshal(value any) (json.RawMessage, error) { return encode.JSON(value) }

// decode reads a value. An absent one is null.
func decode[T any](data json.RawMessage) (value T, err error) {
	if len(data) > 0 {
		err = json.Unmarshal(data, &value)
	}
	return value, err
}

// millis converts a duration for the API. It rounds up, and stays between 0 and 100 years.
func millis(d time.Duration) int64 {
	return (min(max(d, 0), 100*365*24*time.Hour) + time.Millisecond - 1).Milliseconds()
}

func fromMillis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// cut returns valid UTF-8 of at most limit bytes.
func cut(text string, limit int) string {
	text = strings.ToValidUTF8(text, "\uFFFD")
	if len(text) <= limit {
		return text
	}
	for !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit]
}

// newID returns a ULID, which sorts by time.
func newID() string {
	var id [20]byte
	binary.BigEndian.PutUint64(id[2:], uint64(time.Now().UnixMilli()))
	rand.Read(id[10:])
	return base32.NewEncoding("0123456789ABCDEFGHJKMNPQRSTVWXYZ").EncodeToString(id[:])[6:]
}

// uniqueKey returns the key that all clients derive from a payload.
func uniqueKey(payload json.RawMessage) string {
	hash := sha256.Sum256(canonical(payload))
	return hex.EncodeToString(hash[:16])
}

// canonical rewrites valid JSON as Python's encoder spells it, with sorted keys and without spaces.
func canonical(data json.RawMessage) []byte {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var value any
	_ = decoder.Decode(&value)
	return appendCanonical(nil, value)
}

func appendCanonical(out []byte, value any) []byte {
	switch value := value.(type) {
	case map[string]any:
		out = append(out, '{')
		for _, key := range slices.Sorted(maps.Keys(value)) {
			out = append(appendCanonical(append(appendCanonical(out, key), ':'), value[key]), ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), '}')
	case []any:
		out = append(out, '[')
		for _, item := range value {
			out = append(appendCanonical(out, item), ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), ']')
	case string:
		out = append(out, '"')
		for _, b := range []byte(value) {
			if i := strings.IndexByte("\"\\\b\f\n\r\t", b); i >= 0 {
				out = append(out, '\\', `"\bfnrt`[i])
			} else if b < ' ' {
				out = fmt.Appendf(out, `\u%04x`, b)
			} else {
				out = append(out, b)
			}
		}
		return append(out, '"')
	case json.Number:
		number, _ := value.Float64()
		switch size := math.Abs(number); {
		case size == 0:
			return append(out, '0')
		case !strings.ContainsAny(value.String(), ".eE"):
			return append(out, value...)
		case size < 1e-4 || size >= 1e21:
			return strconv.AppendFloat(out, number, 'e', -1, 64)
		}
		return strconv.AppendFloat(out, number, 'f', -1, 64)
	case bool:
		return strconv.AppendBool(out, value)
	}
	return append(out, "null"...)
}
