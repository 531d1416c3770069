package builder

import (
	"os"
	"regexp"
	"strings"

	"colloid.net/internal/secret"
)

// credentialName matches the names of variables that hold a credential or an address. No builder takes a setting from such a
// variable, as it does from PATH, DOCKER_HOST or LD_PRELOAD.
// The list cannot have all other names instead, because the Compose file may be untrusted, and a builder runs many programs.
var credentialName = regexp.MustCompile(`(?i)^(\w*(TOKEN|PASSWORD|PASSWD|PASSPHRASE|SECRET|APIKEY|SECRET_KEY_BASE)|` +
	`(\w*_)?(PASS|PW|PAT|KEY|AUTH|CREDENTIALS|LICENSE|DSN|URL|URI)|\w+_PWD)$`)

// withoutCredentials moves the credentials among a build's arguments into environment variables, because every account of the
// machine can see a command line. Each builder reads the variable NAME for "--build-arg=NAME".
func withoutCredentials(arguments []string) (public []string, variables secret.List) {
	for _, argument := range arguments {
		assignment, isBuildArgument := strings.CutPrefix(argument, "--build-arg=")
		name, value, hasValue := strings.Cut(assignment, "=")

		// The operator's own variable may be meant for the builder, or for a build secret.
		own, isSet := os.LookupEnv(name)
		isFree := !isSet || own == value
		isCredential := isBuildArgument && hasValue && credentialName.MatchString(name)
		if isCredential && isFree {
			variables = append(variables, assignment)
			argument = "--build-arg=" + name
		}
		public = append(public, argument)
	}
	return public, variables
}
