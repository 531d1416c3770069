package compose

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// Build describes how to build one image.
type Build struct {
	Image string
	// Arguments follow "build" on the command line of Docker, Podman and Buildah. The last is the context.
	Arguments []string
}

// HideCredentials makes a build use a copy of its context if that has git credentials. It returns the temporary directory,
// which the caller removes after the build, or "".
func (p *Project) HideCredentials(b *Build) (copied string, err error) {
	context := &b.Arguments[len(b.Arguments)-1]
	copied, err = p.files.CopyWithoutCredentials(*context)
	*context = cmp.Or(copied, *context)
	return copied, err
}

// imageOf returns the name of a service's image. Names under localhost are never looked up in a registry.
func (p *Project) imageOf(s types.ServiceConfig) string {
	return cmp.Or(s.Image, "localhost/"+strings.Trim(p.WorkloadName(s.Name), "-"))
}

// buildKeys lists the keys of a build section that become arguments.
var buildKeys = strings.Fields("context dockerfile args target labels network no_cache pull cache_from secrets ssh tags")

// Builds returns one build for each image that the services build. platform, such as linux/amd64, applies to the
// services that do not name one. The error has one line for each problem.
func (p *Project) Builds(platform string) ([]Build, error) {
	var builds []Build
	for _, name := range p.dependencyOrder() {
		s := p.model.Services[name]
		if s.Build == nil {
			continue
		}

		for _, key := range keysOf(s.Build) {
			if !slices.Contains(buildKeys, key) {
				p.fail("service "+name, "build."+key, "is not supported; build the image yourself and use `colloid image push`")
			}
		}

		hasOwnerOrMode := func(secret types.ServiceSecretConfig) bool { return secret.UID+secret.GID != "" || secret.Mode != nil }
		if slices.ContainsFunc(s.Build.Secrets, hasOwnerOrMode) {
			p.fail("service "+name, "build.secrets", "uid, gid and mode are not supported; set them in the Dockerfile's RUN --mount")
		}
		if err := p.admitBuild(s.Build); err != nil {
			p.fail("service "+name, "build", err.Error())
		}

		build := Build{Image: p.imageOf(s), Arguments: p.buildArguments(s, platform)}
		earlier := slices.IndexFunc(builds, func(b Build) bool { return b.Image == build.Image })
		switch {
		case earlier < 0:
			builds = append(builds, build)
		case !slices.Equal(builds[earlier].Arguments, build.Arguments):
			p.fail("service "+name, "build", "another service builds a different image with the name "+build.Image)
		}
	}

	if len(p.problems) > 0 {
		return nil, errors.New(strings.Join(p.problems, "\n"))
	}

	return builds, nil
}

// sshAgent stands for the operator's SSH agent in a question of consent, because its socket changes with each login.
const sshAgent = "ssh-agent"

// admitBuild checks all that the builder would read from this machine.
func (p *Project) admitBuild(b *types.BuildConfig) error {
	if strings.HasSuffix(dockerfileOf(b), ".in") {
		return errors.New("the Dockerfile's name ends in .in, so Buildah and Podman would let it #include any file; rename it")
	}

	sources := []string{b.Context, dockerfileOf(b)}
	var fields []string // of arguments that the builder splits at commas

	for _, key := range b.SSH {
		sources, fields = append(sources, key.Path), append(fields, key.ID, key.Path)
		if key.Path != "" {
			continue
		}
		if err := p.files.Consent(sshAgent); err != nil {
			return err
		}
	}

	for _, use := range b.Secrets {
		secret := p.model.Secrets[use.Source]
		sources, fields = append(sources, secret.File), append(fields, use.Target, use.Source, secret.File, secret.Environment)
	}

	for _, field := range fields {
		if strings.ContainsAny(field, `,="`) {
			return fmt.Errorf("%q has a comma, a quote or =, with which it could name another file; rename it", field)
		}
	}

	for _, source := range sources {
		if err := p.files.Admit(source); err != nil {
			return err
		}
	}
	return p.files.CheckLinks(b.Context)
}

// dockerfileOf returns the value of --file. Compose has made a local context absolute. A Dockerfile is relative to the
// context, but --file is not.
func dockerfileOf(b *types.BuildConfig) string {
	if filepath.IsAbs(b.Context) && !filepath.IsAbs(b.Dockerfile) {
		return filepath.Join(b.Context, b.Dockerfile)
	}
	return b.Dockerfile
}

// keysOf returns the keys that are set in a build section.
func keysOf(build *types.BuildConfig) []string {
	var keys []string
	for field, value := range reflect.ValueOf(*build).Fields() {
		key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		if !value.IsZero() && field.Name != "Extensions" {
			keys = append(keys, key)
		}
	}
	return keys
}

func (p *Project) buildArguments(s types.ServiceConfig, platform string) []string {
	b := s.Build
	var arguments []string
	add := func(flag string, values ...string) {
		for _, value := range values {
			if value != "" {
				arguments = append(arguments, "--"+flag+"="+value)
			}
		}
	}

	add("tag", p.imageOf(s))
	add("tag", b.Tags...)
	add("platform", cmp.Or(s.Platform, platform))
	add("target", b.Target)
	add("network", b.Network)
	add("cache-from", b.CacheFrom...)
	add("file", dockerfileOf(b))

	for _, name := range sorted(b.Args) {
		if value := b.Args[name]; value != nil {
			add("build-arg", name+"="+*value)
		}
	}

	for _, name := range sorted(b.Labels) {
		add("label", name+"="+b.Labels[name])
	}

	for _, key := range b.SSH {
		add("ssh", strings.TrimSuffix(key.ID+"="+key.Path, "="))
	}

	for _, secret := range b.Secrets {
		source := p.model.Secrets[secret.Source]
		from := "src=" + source.File
		if source.Environment != "" {
			from = "env=" + source.Environment
		}
		add("secret", "id="+cmp.Or(secret.Target, secret.Source)+","+from)
	}

	if b.NoCache {
		arguments = append(arguments, "--no-cache")
	}
	if b.Pull {
		arguments = append(arguments, "--pull")
	}

	return append(arguments, "--", b.Context)
}
