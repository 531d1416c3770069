package compose

import (
	"os"
	"slices"

	"github.com/compose-spec/compose-go/v2/cli"

	"colloid.net/cli/filetree"
)

// DefaultFiles returns the files that docker compose reads without -f: those in COMPOSE_FILE, or else the Compose file
// of the working directory and its override file. It does not search parent directories, and returns nil if there is none.
func DefaultFiles(envFiles []string, sources *filetree.Project) ([]string, error) {
	exists := func(name string) bool {
		_, err := os.Stat(name)
		return err == nil
	}

	admit := (&Project{files: sources}).admitNamed(Options{EnvFiles: envFiles})
	steps := []cli.ProjectOptionsFn{cli.WithOsEnv, cli.WithEnvFiles(envFiles...), admit, cli.WithDotEnv, cli.WithConfigFileEnv}
	if slices.ContainsFunc(cli.DefaultFileNames, exists) {
		steps = append(steps, cli.WithDefaultConfigPath)
	} else if os.Getenv("COMPOSE_FILE") == "" {
		return nil, nil // a .env file here is not ours to read
	}

	options, err := cli.NewProjectOptions(nil, steps...)
	if err != nil {
		return nil, err
	}

	return options.ConfigPaths, nil
}
