package secret

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func TestSecretsDoNotPrintThemselves(t *testing.T) {
	type holder struct {
		Password Text
		Command  List
	}
	h := holder{"hunter2", List{"mysql", "-phunter2"}}

	for _, value := range []any{h.Password, &h.Password, h.Command, h, &h, []Text{h.Password}, map[string]Text{"a": h.Password}} {
		var printed strings.Builder
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%.80q", "%x", "%d"} {
			fmt.Fprintf(&printed, verb+"\n", value)
		}
		slog.New(slog.NewTextHandler(&printed, nil)).Info("message", "value", value)

		if text := printed.String(); strings.Contains(text, "hunter2") || strings.Contains(text, "68756e") {
			t.Errorf("a %T prints as:\n%s", value, text)
		}
	}
}

func TestMaskURLs(t *testing.T) {
	for text, want := range map[string]string{
		"dial postgres://app:pw@db/shop failed": "dial postgres://app:***@db/shop failed",
		"redis://:p@s/s@cache:6379":             "redis://:***@cache:6379",
		"http://db:80/ and anna@example.com":    "http://db:80/ and anna@example.com",
		"ssh://git@example.com:22/a":            "ssh://git@example.com:22/a",
	} {
		if got := MaskURLs(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
