package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload/syntax"
)

// secretsDirectory, in the operator's configuration directory, has one file for each secret that was given on this
// machine. No command deletes one, because old backups may need it.
const secretsDirectory = "secrets"

func saveSecrets(a *client.App, secrets map[string]string) error {
	for name, value := range secrets {
		path, err := a.PrivatePath(secretsDirectory, name)
		if err == nil {
			err = client.WriteOwnFile(path, []byte(value))
		}
		if err != nil {
			return exit.Errorf(exit.Failed, "save the secret %s: %w", name, err)
		}
	}
	return nil
}

func savedSecret(a *client.App, name string) string {
	path, err := a.PrivatePath(secretsDirectory, name)
	if err != nil {
		return ""
	}

	value, _ := os.ReadFile(path) // most operators have none
	return string(value)
}

// secret returns the value of a reference for any host, or "".
func (c *change) secret(name string) string {
	return cmp.Or(c.secrets[name], c.app.Variable(name), c.agreedSecret(name), savedSecret(c.app, name))
}

// secretFor is like secret, but a host keeps the value that it has unless the operator gives one, or it alone disagrees.
func (c *change) secretFor(h *plannedHost, name string) string {
	return cmp.Or(c.app.Variable(name), c.agreedSecret(name), h.record.Secrets[name], c.secret(name), c.witnessSecret(name))
}

// isOfWitness reports whether a reference stands for the witness's token or secret key.
func isOfWitness(name string) bool {
	return strings.HasPrefix(name, strings.ToUpper(witnessPolicy)+"_")
}

// witnessSecret returns the value that a member has for a secret of the witness, or "". It trusts a single member, because only
// one is left after the loss of one of two hosts. A false value does no harm: the cluster file names the witness, which rejects
// that value.
func (c *change) witnessSecret(name string) string {
	if !isOfWitness(name) {
		return ""
	}

	for _, entry := range c.file.Hosts {
		h := c.hosts[entry]
		isMember := entry.Cell != "" && h != nil
		if isMember && h.record.Secrets[name] != "" {
			return h.record.Secrets[name]
		}
	}
	return ""
}

// describeSecret says what a reference stands for.
func describeSecret(name string) string {
	switch policy, _, _ := strings.Cut(strings.ToLower(name), "_"); {
	case isOfWitness(name) && strings.Contains(name, "_TOKEN_"):
		return "the witness's token, from /var/lib/colloid-witness/token on that server"
	case isOfWitness(name):
		return "the secret key of the witness's bucket"
	case policy == "backup":
		return "the password or the access key of the backups"
	case policy == clusterfile.Registries:
		return "the password of a registry"
	}
	return "a value in host policy"
}

// checkSecrets names every secret of a host's policies that has no value, so that the operator can fetch them all at once.
func (c *change) checkSecrets(h *plannedHost) error {
	var missing []error
	check := func(name string) string {
		if c.secretFor(h, name) == "" {
			missing = append(missing, fmt.Errorf("the cluster file refers to the secret %s, which your machine does not have: it is %s\n"+
				"  Pass each secret in an environment variable of the same name, and run the command again.", name, describeSecret(name)))
		}
		return name
	}

	c.visitReferences(h, check)
	return errors.Join(missing...)
}

// keepGivenSecrets keeps the secrets from the environment for saving. Later commands could not take them from a single host.
func (c *change) keepGivenSecrets() {
	keep := func(name string) string {
		if value := c.app.Variable(name); value != "" {
			c.secrets[name] = value
		}
		return name
	}

	for _, h := range c.hosts {
		c.visitReferences(h, keep)
	}
}

// visitReferences passes the name of each secret in a host's policies to visit, which returns any value for it.
func (c *change) visitReferences(h *plannedHost, visit func(name string) string) {
	for _, policy := range h.policyNames() {
		for _, template := range c.file.Statements(h.entry, policy) {
			_, _ = clusterfile.Expand(template, visit) // it has been parsed
		}
	}
}

// agreedSecret returns the value that most members with the secret have, or "". At least two must agree, so that one
// compromised host cannot choose a webhook or a password for the others.
func (c *change) agreedSecret(name string) string {
	votes := map[string]int{}
	holders := 0
	for _, entry := range c.file.Hosts {
		h := c.hosts[entry]
		if entry.Cell != "" && h != nil && h.record.Secrets[name] != "" && c.isKnown(entry) {
			votes[h.record.Secrets[name]]++
			holders++
		}
	}

	for value, count := range votes {
		if count >= 2 && 2*count > holders {
			return value
		}
	}
	return ""
}

// conceal returns a statement as the cluster file has it, and keeps its secrets for saving.
func (c *change) conceal(policy, text string) string {
	template, secrets := clusterfile.Conceal(policy, text)
	maps.Copy(c.secrets, secrets)
	return template
}

// reveal returns a statement of the file with those secrets that are known. The others are replaced by their names.
func (c *change) reveal(template string) statement {
	s, _ := clusterfile.Expand(template, func(name string) string { return cmp.Or(c.secret(name), name) }) // it has been parsed
	return newStatement(s)
}

// askForReferences lets an operator on a terminal type the value of each ${NAME} that has none, so that no secret has to be
// an argument. An empty answer keeps the reference, whose value the hosts may have.
func askForReferences(ctx context.Context, a *client.App, text string) (syntax.Statement, error) {
	var failure error
	s, err := clusterfile.Fill(text, func(name string) string {
		isKnown := a.Variable(name) != "" || savedSecret(a, name) != ""
		if isKnown || !a.IsInteractive() || failure != nil {
			return ""
		}

		var value string
		value, failure = a.AskOptionalSecret(ctx, name)
		return value
	})
	return s, cmp.Or(err, failure)
}
