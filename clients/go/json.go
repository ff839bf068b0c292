// JSON. Calls take their envelopes apart by hand, because encoding/json would cost more than all else that a call does.

package queen

import (
	"bytes"
	"encoding/json"
)

type object = map[string]any

// given leaves out the members that are empty strings.
func given(members object) object {
	for name, value := range members {
		if value == "" {
			delete(members, name)
		}
	}
	return members
}

// isPlain says whether the text stands for itself between quotes.
func isPlain[T string | []byte](text T) bool {
	for at := 0; at < len(text); at++ {
		if c := text[at]; c-' ' > '~'-' ' || c == '"' || c == '\\' {
			return false
		}
	}
	return true
}

func isPlainString(text []byte) bool {
	return len(text) >= 2 && text[0] == '"' && text[len(text)-1] == '"' && isPlain(text[1:len(text)-1])
}

func appendString(to []byte, text string) []byte {
	if isPlain(text) {
		return append(append(append(to, '"'), text...), '"')
	}
	encoded, _ := json.Marshal(text) // Every string can be encoded.
	return append(to, encoded...)
}

func appendJSON(to []byte, value any) ([]byte, error) {
	switch value := value.(type) {
	case string:
		if isPlain(value) {
			return appendString(to, value), nil
		}
	case json.RawMessage:
		if isPlainString(value) {
			return append(to, value...), nil
		}
	}
	buffer := bytes.NewBuffer(to)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return to, invalid("cannot encode it as JSON: %w", err)
	}
	return buffer.Bytes()[:buffer.Len()-1], nil
}

// appendList appends the items with commas between them.
func appendList(to []byte, items [][]byte) []byte {
	for at, item := range items {
		if at > 0 {
			to = append(to, ',')
		}
		to = append(to, item...)
	}
	return to
}

// fitting returns how many of the first items make a batch: at least one, if there is one.
func fitting[T any](items []T, size func(T) int, countMax, bytesMax int) int {
	for at, item := range items {
		if bytesMax -= size(item); at > 0 && (at >= countMax || bytesMax < 0) {
			return at
		}
	}
	return len(items)
}

func length(item []byte) int { return len(item) }

// decode keeps no reference to the text. A nil target discards it.
func decode(text []byte, target any) error {
	if target == nil {
		return nil
	}
	if err := unmarshal(text, target); err != nil {
		return fail("bad_response", "cannot decode %.200q: %w", text, err)
	}
	return nil
}

func unmarshal(text []byte, target any) error {
	if it, ok := target.(*string); ok && it != nil && isPlainString(text) {
		*it = string(text[1 : len(text)-1])
		return nil
	}
	return json.Unmarshal(text, target)
}

// split visits the members of an object, each name with its quotes, or the elements of an array, without names.
// It returns false if the text is neither. It finds the ends of values, and does not validate them.
func split(text []byte, visit func(name, value []byte)) bool {
	text = trim(text)
	if len(text) < 2 || (text[0] != '{' && text[0] != '[') {
		return false
	}
	var name []byte
	depth, start := 0, 1
	for at := 0; at < len(text); at++ {
		switch c := text[at]; c {
		case '"':
			if at = closingQuote(text, at); at < 0 {
				return false
			}
		case '{', '[':
			depth++
		case ':':
			if depth == 1 {
				name, start = trim(text[start:at]), at+1
			}
		case ',', '}', ']':
			if depth == 1 {
				if value := trim(text[start:at]); len(value) > 0 {
					visit(name, value[:len(value):len(value)])
				}
				start = at + 1
			}
			if c != ',' {
				if depth--; depth == 0 {
					return at == len(text)-1
				}
			}
		}
	}
	return false
}

func trim(text []byte) []byte {
	if len(text) > 0 && text[0] > ' ' && text[len(text)-1] > ' ' {
		return text
	}
	return bytes.TrimSpace(text)
}

// closingQuote returns the end of the string that begins at `at`, or -1.
func closingQuote(text []byte, at int) int {
	for {
		next := bytes.IndexByte(text[at+1:], '"')
		if next < 0 {
			return -1
		}
		at += 1 + next
		backslashes := 0
		for text[at-1-backslashes] == '\\' {
			backslashes++
		}
		if backslashes%2 == 0 {
			return at
		}
	}
}
