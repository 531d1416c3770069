package join

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/seal"
	"pgregory.net/rapid"
)

// Covers: D1.
func TestTokenText(t *testing.T) {
	token := Token(cluster)
	if token == cluster || token.IsZero() || token == Token(seal.Key{9}) {
		t.Fatal("the token is not distinct from the cluster's other keys")
	}

	text := api.FormatToken(token)
	if text != goldenToken {
		t.Errorf("token %s, want %s", text, goldenToken)
	}

	for name, text := range map[string]string{
		"empty": "", "short": text[1:], "long": text + "a", "upper case": strings.ToUpper(text),
		"digit 1": "1" + text[1:], "newline": text[:51] + "\n", "padding": text[:51] + "=",
		"bits beyond the key": text[:51] + "b", "space": " " + text[1:],
	} {
		_, err := api.ParseToken(text)
		if err == nil {
			t.Errorf("%s: accepted", name)
		} else if len(text) > 20 && strings.Contains(err.Error(), text[5:20]) {
			t.Errorf("%s: the error repeats the secret: %v", name, err)
		}
	}
}

const goldenToken = "colloida5xs33imtdsxypoidp6niw3nn5f2le6wfgpqsa3dd2yoq"

func TestTokenRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		k := seal.Key(rapid.SliceOfN(rapid.Byte(), 32, 32).Draw(t, "key"))
		if got, err := api.ParseToken(api.FormatToken(k)); err != nil || got != k {
			t.Fatalf("%v", err)
		}
	})
}
