package compose

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/cli"
)

// DefaultFiles returns the files that docker compose reads without -f: those in COMPOSE_FILE, or else the Compose file
// of the project directory and its override file. It does not search parent directories, and returns nil if there is none.
func DefaultFiles(o Options) ([]string, error) {
	p := &Project{files: o.Sources}
	p.noteNamed(o)
	steps := []cli.ProjectOptionsFn{
		cli.WithWorkingDirectory(o.Directory), cli.WithOsEnv, cli.WithEnvFiles(o.EnvFiles...),
		p.withDotEnv, cli.WithConfigFileEnv,
	}
	if HasDefaultFile(o.Directory) {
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

// HasDefaultFile reports whether a directory has a file that Docker Compose would find by itself.
func HasDefaultFile(directory string) bool {
	return slices.ContainsFunc(cli.DefaultFileNames, func(name string) bool { return isFile(filepath.Join(directory, name)) })
}

// WithOverride returns a Compose file and, if Docker Compose would find that file by itself, its override file.
func WithOverride(file string) []string {
	for _, name := range cli.DefaultOverrideFileNames {
		override := filepath.Join(filepath.Dir(file), name)
		if isFile(override) && slices.Contains(cli.DefaultFileNames, filepath.Base(file)) {
			return []string{file, override}
		}
	}
	return []string{file}
}
