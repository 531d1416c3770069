package move

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
)

// registryLogin is Docker's login for a registry, which the operator may give to the cluster.
type registryLogin struct {
	engine.Login
	step       *accept.Step // nil if Docker has no login that could be copied
	references []string     // the images that the registry has refused
}

// loginStep returns the step that stores Docker's login for the registry of an image, or nil. reference has the image's digest.
func (set *Set) loginStep(ctx context.Context, image, reference string) *accept.Step {
	registry := images.RegistryOf(image)
	login := set.logins[registry]
	if login == nil {
		login = &registryLogin{Login: set.findLogin(ctx, registry)}
		set.logins[registry] = login
	}

	if login.step == nil && login.User != "" {
		login.step = &accept.Step{
			Question: "Docker has a login for that registry, as " + login.User + ". Every project of the cluster could use it.\n" +
				"Store Docker's login for " + registry + " on the hosts?",
			Take: func(ctx context.Context) error { return login.store(ctx, set.app, registry) },
		}
	}

	login.references = with(login.references, reference)
	return login.step
}

// findLogin looks in the operator's configuration of Docker, and then in root's. The result is empty if neither has a lasting login.
func (set *Set) findLogin(ctx context.Context, registry string) engine.Login {
	directory := set.app.Variable("DOCKER_CONFIG")
	if directory == "" {
		directory = filepath.Join(set.app.Variable("HOME"), ".docker")
	}

	// Most accounts have no such file.
	own, _ := os.ReadFile(filepath.Join(directory, "config.json"))
	if login := engine.LastingLogin(own, registry); login.User != "" {
		return login
	}

	roots, _ := set.app.AsRoot().Output(ctx, "sh", "-c", "cat ~root/.docker/config.json")
	return engine.LastingLogin(roots, registry)
}

// store gives the hosts the login, and checks that the registry then serves them.
func (l *registryLogin) store(ctx context.Context, a *client.App, registry string) error {
	err := a.RunWithInput(ctx, strings.NewReader(l.Password), "images", "login", "--username", l.User, "--password-stdin", "--yes", "--", registry)
	if err != nil {
		return exit.Wrap("store Docker's login", err)
	}

	return a.With(func(s *client.Session) error {
		tags := images.NewTagResolver(s)
		for _, reference := range l.references {
			if _, err := tags.Current(ctx, reference); isRefusal(err) {
				return exit.Errorf(exit.Failed, "Colloid cannot pull %s with Docker's login: %w\n  Store another login with `colloid images login`.", reference, err)
			}
		}
		return nil
	})
}
