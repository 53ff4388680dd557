// Package encode converts values to JSON, for the client and for its imitation of the servers.
package encode

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
)

const resultBytesMax = 256 << 10

var (
	// Values are encoded by the rules of encoding/json, so that their struct tags mean the same as elsewhere in a program.
	lenient = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsontext.EscapeForHTML(false))
	strict  = jsonv2.JoinOptions(lenient, jsontext.AllowInvalidUTF8(false))
)

// JSON is [json.Marshal] without the escapes for HTML, so that searches for text find it in payloads.
func JSON(value any) (json.RawMessage, error) { return jsonv2.Marshal(value, lenient) }

// Result returns the JSON of a job's result, or else the reason why it is omitted. A reason names types, but no values.
func Result(value any) (data json.RawMessage, omitted string) {
	defer func() {
		if recover() != nil {
			data, omitted = nil, fmt.Sprintf("encoding the %T panicked. Fix its MarshalJSON or MarshalText", value)
		}
	}()

	data, err := jsonv2.Marshal(value, strict)
	if err != nil {
		// The error for invalid UTF-8 isn't exported, but it is the only one that the lenient options avoid.
		if _, err = JSON(value); err == nil {
			return nil, "it contains a string that isn't valid UTF-8. Return a []byte instead"
		}
		return nil, reasonOf(err)
	}
	if len(data) > resultBytesMax {
		return nil, fmt.Sprintf("it has %d bytes, and the limit is %d. Store it elsewhere, and return its address", len(data), resultBytesMax)
	}
	return data, ""
}

func reasonOf(err error) string {
	if ofMethod, ok := errors.AsType[*json.MarshalerError](err); ok {
		return fmt.Sprintf("it contains a %s whose MarshalJSON or MarshalText failed. Return a value that it can encode", ofMethod.Type)
	}
	if ofType, ok := errors.AsType[*json.UnsupportedTypeError](err); ok {
		return fmt.Sprintf("it contains a %s, which isn't JSON. Return a type that encoding/json supports", ofType.Type)
	}
	return "it contains NaN, an infinity, a cycle or another value that isn't JSON. Replace that value"
}
