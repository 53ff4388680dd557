// Package encode converts values to JSON, for the client and for its imitation of the servers.
package encode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
)

const resultBytesMax = 256 << 10

// JSON is [json.Marshal] without the escapes for HTML, so that searches for text find it in payloads.
func JSON(value any) (json.RawMessage, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), err
}

// Result returns the JSON of a job's result, or else the reason why it is omitted. A reason names types, but no values.
func Result(value any) (data json.RawMessage, omitted string) {
	defer func() {
		if recover() != nil {
			data, omitted = nil, fmt.Sprintf("encoding the %T panicked. Fix its MarshalJSON or MarshalText", value)
		}
	}()

	data, err := JSON(value)
	if err != nil {
		return nil, reasonOf(err)
	}
	if len(data) > resultBytesMax {
		return nil, fmt.Sprintf("it has %d bytes, and the limit is %d. Store it elsewhere, and return its address", len(data), resultBytesMax)
	}
	return data, ""
}

func reasonOf(err error) string {
	var ofMethod *json.MarshalerError
	var ofType *json.UnsupportedTypeError
	switch {
	case errors.As(err, &ofMethod):
		return fmt.Sprintf("it contains a %s whose MarshalJSON or MarshalText failed. Return a value that it can encode", ofMethod.Type)
	case errors.As(err, &ofType):
		return fmt.Sprintf("it contains a %s, which isn't JSON. Return a type that encoding/json supports", ofType.Type)
	}
	return "it contains NaN, an infinity, a cycle or another value that isn't JSON. Replace that value"
}
