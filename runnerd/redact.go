package runnerd

import (
	"bytes"
	"slices"
	"strings"

	"colloid.net/internal/secret"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// hiddenLengthMin is the length from which the value of an ordinary variable is hidden. Shorter values, such as "true" or a
// port, are seldom secret, and would match unrelated words.
const hiddenLengthMin = 8

// hiddenValues returns what the output of a job's health check must not show: the values of its secrets and of its longer
// variables, the passwords in those that are URLs, the longer arguments of the check, and the contents of its files without surrounding space.
func hiddenValues(job *backend.Job) []string {
	var secrets []string
	for _, variable := range slices.Concat(job.Secrets, job.Spec.Environment) {
		_, value, _ := strings.Cut(variable, "=")
		if len(value) >= hiddenLengthMin || slices.Contains(job.Secrets, variable) {
			secrets = append(secrets, value)
		}
		for _, password := range secret.PasswordsIn(value) {
			secrets = append(secrets, password.Reveal())
		}
	}

	// Many programs repeat an argument that they do not understand, such as --password=SECRET.
	for _, word := range job.Spec.Health.Command[min(1, len(job.Spec.Health.Command)):] {
		if len(word) >= hiddenLengthMin {
			secrets = append(secrets, word)
		}
	}

	for _, file := range job.Files {
		content := bytes.TrimSpace(file.Content)
		secrets = append(secrets, string(content[:min(len(content), shim.OutputMax)])) // no output holds more
	}

	return secrets
}

// redact masks the secrets and the passwords of URLs in the output of a health check. It finds all secrets before it replaces
// any, because one secret may overlap another.
func redact(output string, secrets []string) string {
	isCut := len(output) >= shim.OutputMax
	var redacted strings.Builder
	hiddenUntil := 0 // the end of the secrets that have been found so far
	for position := range len(output) {
		rest := output[position:]
		wasHidden := position < hiddenUntil
		for _, value := range secrets {
			endsInSecret := isCut && strings.HasPrefix(value, rest)
			if strings.HasPrefix(rest, value) || endsInSecret {
				hiddenUntil = max(hiddenUntil, position+len(value))
			}
		}

		switch {
		case position >= hiddenUntil:
			redacted.WriteByte(output[position])
		case !wasHidden:
			redacted.WriteString(secret.Mask)
		}
	}

	return secret.MaskURLs(redacted.String())
}
