package compose

import (
	"strings"
	"testing"
)

func TestErrorsQuoteNoValue(t *testing.T) {
	for want, files := range map[string]map[string]string{
		".env:2":           {"compose.yaml": webService, ".env": "A=1\nB hunter2!"},
		".env:1":           {"compose.yaml": webService, ".env": `A="hunter2`},
		".env: invalid":    {"compose.yaml": webService, ".env": "A=hunter2${"},
		"web.env:1":        {"compose.yaml": webService + "    env_file: web.env", "web.env": "A='hunter2"},
		"environment.PASS": {"compose.yaml": webService + "    environment: {PASS: 'hunter2${'}"},
	} {
		_, err := openIn(t, files)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("want %s and no value, got %v", want, err)
		}
	}
}
