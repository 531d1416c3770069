package runnerd

import (
	"bytes"
	"strings"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// hiddenValues returns the values of a job's secret variables, and the contents of its files without surrounding space.
func hiddenValues(job *backend.Job) []string {
	var secrets []string
	for _, variable := range job.Secrets {
		_, value, _ := strings.Cut(variable, "=")
		secrets = append(secrets, value)
	}

	for _, file := range job.Files {
		content := bytes.TrimSpace(file.Content)
		secrets = append(secrets, string(content[:min(len(content), shim.OutputMax)])) // no output holds more
	}

	return secrets
}

// redact replaces the secrets in the output of a health check with asterisks. It finds them all before it replaces any,
// because one secret may overlap another.
func redact(output string, secrets []string) string {
	isCut := len(output) >= shim.OutputMax
	var redacted strings.Builder
	hiddenUntil := 0 // the end of the secrets that have been found so far
	for position := range len(output) {
		rest := output[position:]
		wasHidden := position < hiddenUntil
		for _, secret := range secrets {
			endsInSecret := isCut && strings.HasPrefix(secret, rest)
			if strings.HasPrefix(rest, secret) || endsInSecret {
				hiddenUntil = max(hiddenUntil, position+len(secret))
			}
		}

		switch {
		case position >= hiddenUntil:
			redacted.WriteByte(output[position])
		case !wasHidden:
			redacted.WriteString("***")
		}
	}

	return redacted.String()
}
