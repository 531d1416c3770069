package host

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload/syntax"
	"github.com/spf13/pflag"
)

// configName is the daemon configuration file in the configuration directory.
const configName = "colloid.conf"

// commandLineOnly lists the daemon flags that the configuration file cannot set, because the systemd units fix them.
var commandLineOnly = []string{"config-dir", "directory", "user", "policy", "credentials"}

// loadConfig sets the daemon flags that the command line left unset from the configuration file, if there is one.
func loadConfig(a *client.App, flags *pflag.FlagSet) error {
	path := filepath.Join(a.Cell.Config, configName)
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	text, err := a.ReadInput(path)
	if err == nil {
		err = parseConfig(path, text, flags)
	}
	if err != nil {
		return exit.Errorf(exit.Misconfigured, "%w", err)
	}

	return nil
}

// parseConfig applies a configuration file to flags. Each keyword is a daemon flag, written with underscores.
func parseConfig(path string, text []byte, flags *pflag.FlagSet) error {
	statements, err := syntax.Parse(path, text)
	if err != nil {
		return err
	}

	var problems syntax.Errors
	seen := map[string]bool{}
	for _, s := range statements {
		option := flags.Lookup(strings.ReplaceAll(s.Name, "_", "-"))
		problem := ""
		switch {
		case option == nil || option.Annotations[annotationDaemon] == nil:
			problem = "is not a setting; see `colloid help daemon-flags`"
		case slices.Contains(commandLineOnly, option.Name):
			problem = "can only be given on the command line"
		case s.Block || len(s.Arguments) != 1 || s.Arguments[0].Text == "":
			problem = "needs exactly one value"
		case seen[option.Name] && option.Value.Type() != "stringArray":
			problem = "is set twice"
		case option.Name == "join" && strings.Contains(s.Arguments[0].Text, "#"):
			problem = "must not contain a token, because all users can read this file; use join_token_file"
		case !option.Changed && option.Value.Set(s.Arguments[0].Text) != nil:
			problem = "has an invalid value"
		default:
			seen[option.Name] = true
			continue
		}

		problems.Add(syntax.Errorf(s.Position, "%s %s", syntax.Quote(s.Name), problem))
	}

	return problems.Err()
}
