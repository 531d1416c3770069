package apiserver

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

// The log names an environment's workload but never its contents.
// Covers: F83.
func TestLogNeverShowsSecrets(t *testing.T) {
	for _, payload := range [][]byte{
		api.EnvironmentRequest{Store: true, Key: "spread.web", Plain: []byte("geheim")}.Append(nil), []byte("\x09geheim"), nil,
	} {
		if text := describe(api.CodeEnvironment, payload); strings.Contains(text, "geheim") || !strings.Contains(text, "environment") {
			t.Errorf("the log reports %q", text)
		}
	}

	if levels[api.CodeEnvironment] != levelWrite || levels[api.CodeDrain] != levelWrite {
		t.Error("readers may change")
	}
}
