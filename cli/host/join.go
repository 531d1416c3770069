package host

import (
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// ConnectInterval is how often a join in progress is polled.
const ConnectInterval = time.Second

// ReadTokenFile returns the token in --join-token-file, or "" if the flag is not set.
func ReadTokenFile(a *client.App) (string, error) {
	if a.Cell.TokenFile == "" || a.Cell.Token != "" {
		return a.Cell.Token, nil
	}

	content, err := a.ReadInput(a.Cell.TokenFile)
	if err != nil {
		return "", err
	}

	token := strings.TrimSpace(string(content))
	if _, err := api.ParseToken(token); err != nil {
		return "", exit.Errorf(exit.Usage, "--join-token-file %s: %w", a.Cell.TokenFile, err)
	}

	a.Cell.Token = token
	return token, nil
}

// ParseTarget parses HOST[:PORT][#KEY].
func ParseTarget(text string) (api.Target, error) {
	t, err := api.ParseTarget(text)
	if err != nil {
		return t, exit.Errorf(exit.Usage, "%w", err)
	}
	return t, nil
}
