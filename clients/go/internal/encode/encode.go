// Package encode converts values to JSON, for the client and for its imitation of the servers.
package encode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"unicode/utf8"
)

const resultBytesMax = 256 << 10

// depthMax ends cycles through embedded fields, which encoding/json ignores.
const depthMax = 1000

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
	// An invalid byte is encoded as this escape. Raw JSON may have it too.
	isReplaced := bytes.Contains(data, []byte(`\ufffd`)) && hasInvalidString(reflect.ValueOf(value), depthMax)
	if isReplaced || !utf8.Valid(data) {
		return nil, "it contains a string that isn't valid UTF-8. Return a []byte instead"
	}
	return data, ""
}

// hasInvalidString reports whether encoding/json finds a string in the value that isn't valid UTF-8.
func hasInvalidString(value reflect.Value, depth int) bool {
	if !value.IsValid() || depth == 0 || value.Type().Implements(reflect.TypeFor[json.Marshaler]()) {
		return false
	}

	var parts []reflect.Value
	switch value.Kind() {
	case reflect.String:
		return !utf8.ValidString(value.String())
	case reflect.Pointer, reflect.Interface:
		parts = append(parts, value.Elem())
	case reflect.Slice, reflect.Array:
		for i := range value.Len() {
			parts = append(parts, value.Index(i))
		}
	case reflect.Map:
		for _, key := range value.MapKeys() {
			parts = append(parts, key, value.MapIndex(key))
		}
	case reflect.Struct:
		for i := range value.NumField() {
			if field := value.Type().Field(i); (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-" {
				parts = append(parts, value.Field(i))
			}
		}
	}
	return slices.ContainsFunc(parts, func(part reflect.Value) bool { return hasInvalidString(part, depth-1) })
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
