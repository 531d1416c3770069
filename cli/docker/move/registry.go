package move

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/operator"
)

// registryAccess is what lets Docker pull from a registry. The operator may give the same to the cluster.
type registryAccess struct {
	app        *client.App
	registry   string
	grants     []grant      // in the order in which a pull needs them
	step       *accept.Step // nil if no grant would help
	references []string     // the images that the registry has refused
}

// grant removes one cause of a failed pull.
type grant struct {
	cause operator.Cause
	text  string // for the question
	give  func(context.Context) error
}

// registryStep returns the step that lets the hosts pull an image as Docker does, or nil. reference has the image's digest.
func (set *Set) registryStep(ctx context.Context, image, reference string, cause operator.Cause) *accept.Step {
	registry := images.RegistryOf(image)
	access := set.registries[registry]
	if access == nil {
		access = &registryAccess{app: set.app, registry: registry}
		access.findGrants(ctx, set.info)
		set.registries[registry] = access
	}

	// A pull shows only its first obstacle, so the question covers the later ones too.
	first := slices.IndexFunc(access.grants, func(g grant) bool { return g.cause == cause })
	if first < 0 {
		return nil
	}

	if access.step == nil {
		access.grants = access.grants[first:]
		question := "Colloid can take what it needs of Docker's settings for that registry. Every project of the cluster could then use them:\n"
		for _, g := range access.grants {
			question += "  " + g.text + "\n"
		}
		access.step = &accept.Step{Question: question + "Give the hosts Docker's access to " + registry + "?", Take: access.give}
	}

	access.references = with(access.references, reference)
	return access.step
}

func (r *registryAccess) findGrants(ctx context.Context, info engine.Info) {
	offer := func(cause operator.Cause, text string, give func(context.Context) error) {
		r.grants = append(r.grants, grant{cause, text, give})
	}

	offer(operator.CausePrivate, "its private address", func(ctx context.Context) error { return r.allow(ctx, "private true") })
	if info.IsInsecure(r.registry) {
		offer(operator.CausePlainHTTP, "plain HTTP, which is insecure", func(ctx context.Context) error { return r.allow(ctx, "http true") })
	}

	// Most registries have no such directory. awk ends each file with a line break.
	directory := filepath.Join("/etc/docker/certs.d", r.registry)
	if authorities, _ := r.app.AsRoot().Output(ctx, "sh", "-c", `awk 1 "$1"/*.crt`, "sh", directory); len(authorities) > 0 {
		offer(operator.CauseCertificate, "the authority in "+directory, func(ctx context.Context) error { return r.trust(ctx, authorities) })
	}

	if login := r.findLogin(ctx); login.User != "" {
		offer(operator.CauseLogin, "the login as "+login.User, func(ctx context.Context) error {
			return r.app.RunWithInput(ctx, strings.NewReader(login.Password),
				"images", "login", "--username", login.User, "--password-stdin", "--yes", "--", r.registry)
		})
	}
}

// findLogin looks in the operator's configuration of Docker, and then in root's. The result is empty if neither has a lasting login.
func (r *registryAccess) findLogin(ctx context.Context) engine.Login {
	directory := r.app.Variable("DOCKER_CONFIG")
	if directory == "" {
		directory = filepath.Join(r.app.Variable("HOME"), ".docker")
	}

	// Most accounts have no such file.
	own, _ := safepath.ReadRegular(filepath.Join(directory, "config.json"), engine.SettingsSizeMax)
	if login := engine.LastingLogin(own, r.registry); login.User != "" {
		return login
	}

	roots, _ := r.app.AsRoot().Output(ctx, "sh", "-c", "cat ~root/.docker/config.json")
	return engine.LastingLogin(roots, r.registry)
}

// allow sets an option for the registry in host policy.
func (r *registryAccess) allow(ctx context.Context, option string) error {
	return r.app.Run(ctx, "cluster", "policy", "add", "--yes", "runnerd", "registry "+syntax.Quote(r.registry)+" { "+option+" }")
}

// trust gives host policy a copy of Docker's certificates, whose own files go when Docker does.
func (r *registryAccess) trust(ctx context.Context, authorities []byte) error {
	path := filepath.Join(paths.ConfigDirectory(r.app.Variable), "registry-"+strings.ReplaceAll(r.registry, ":", "-")+".pem")
	if err := r.app.AsRoot().Run(ctx, bytes.NewReader(authorities), nil, "sh", "-c", `umask 022; cat >"$1" && sync "$1"`, "sh", path); err != nil {
		return err
	}
	return r.allow(ctx, "ca "+syntax.Quote(path))
}

// give gives the grants that the hosts turn out to need, until the registry serves them.
func (r *registryAccess) give(ctx context.Context) error {
	for _, reference := range r.references {
		for {
			failure := r.app.With(func(s *client.Session) error {
				_, err := images.NewTagResolver(s).Current(ctx, reference)
				return err
			})
			if !isRefusal(failure) {
				break
			}

			cause := operator.CauseOf(failure)
			at := slices.IndexFunc(r.grants, func(g grant) bool { return g.cause == cause })
			if at < 0 {
				return exit.Errorf(exit.Failed, "Colloid cannot pull %s with Docker's settings: %w%s", reference, failure, images.RemedyFor(reference, cause))
			}

			if err := r.grants[at].give(ctx); err != nil {
				return exit.Wrap("give the hosts Docker's access to "+r.registry, err)
			}
			r.grants = slices.Delete(r.grants, at, at+1)
		}
	}
	return nil
}
