package canonjson

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"
)

func TestPublishedVectors(t *testing.T) {
	var vectors []struct {
		Input, Canonical string
		Raw              []byte `json:"input_base64"`
	}

	text, _ := os.ReadFile("testdata/vectors.json")
	if err := json.Unmarshal(text, &vectors); err != nil {
		t.Fatal(err)
	}

	for _, v := range vectors {
		if got, err := Canonicalize(append(v.Raw, v.Input...)); string(got) != v.Canonical || (err != nil) != (v.Canonical == "") {
			t.Errorf("%s: got %s, %v", v.Input, got, err)
		}
	}
}

func FuzzCanonicalize(f *testing.F) {
	f.Add([]byte(`{"b":[1,-2,null],"a":"\ud83d\ude00\n","c":{"d":true}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var key Bytes32
		_, _ = Unmarshal(text, &key), key.UnmarshalText(text)
		if once, err := Canonicalize(text); err == nil {
			if twice, _ := Canonicalize(once); !bytes.Equal(once, twice) {
				t.Fatalf("%s became %s", once, twice)
			}
		}
	})
}
