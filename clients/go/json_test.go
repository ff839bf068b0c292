package queen

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"
	"time"
)

func FuzzSplitAgreesWithTheStandardLibrary(f *testing.F) {
	for _, seed := range []string{
		`{"id":1,"reply":{"id":2,"a":["}",":"]}}`, ` [ 1 , "\\" , "\"]" , [ ] ] `, `{}`, `{"a":"`, `7`, `{"replyTo":}`,
		`{"pushes":[{"status":413,"code":"x"}],"messages":[{"payload":null,"replyTo":"i","deadlineMs":5,"headers":{"a":"b"}}],"popError":{}}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		// These must survive anything.
		parseReply(text)
		new(exchanged).parse(text, time.Time{})

		members, elements := map[string]json.RawMessage{}, []json.RawMessage{}
		isSplit := split(text, func(name, value []byte) {
			var key string
			if json.Unmarshal(name, &key) == nil {
				members[key] = value
			} else {
				elements = append(elements, value)
			}
		})
		var wantedMembers map[string]json.RawMessage
		if json.Unmarshal(text, &wantedMembers) == nil && wantedMembers != nil && !(isSplit && reflect.DeepEqual(members, wantedMembers)) {
			t.Fatalf("got %q, want %q", members, wantedMembers)
		}
		var wantedElements []json.RawMessage
		if json.Unmarshal(text, &wantedElements) == nil && wantedElements != nil && !(isSplit && reflect.DeepEqual(elements, wantedElements)) {
			t.Fatalf("got %q, want %q", elements, wantedElements)
		}
	})
}

func FuzzTheShortcutsForStringsChangeNothing(f *testing.F) {
	for _, seed := range []string{"", "plain", `"plain"`, `"a","b"`, `"\"`, "ä\n\x7f\xff", `"`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var got, wanted string
		encoded, _ := appendJSON(nil, text)
		if json.Unmarshal(encoded, &got) != nil || got != string([]rune(text)) {
			t.Fatalf("%q became %s", text, encoded)
		}
		raw := json.RawMessage(text)
		if encoded, err := appendJSON(nil, raw); (err == nil) != json.Valid(raw) || bytes.ContainsRune(encoded, '\n') {
			t.Fatalf("the JSON %q became %q, %v", text, encoded, err)
		}
		if got = ""; (unmarshal(raw, &got) == nil) != (json.Unmarshal(raw, &wanted) == nil) || got != wanted {
			t.Fatalf("got %q, want %q", got, wanted)
		}
	})
}
