package compose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// Build describes how to build one image.
type Build struct {
	Image string // its name in the cluster
	// LocalName is the generated name under which the builder stores the image. Buildah and Podman read a name such as
	// oci-archive:latest as a path, so the project must not choose this one.
	LocalName string
	// Tags are the names that the project gives the image on this machine, so that other builds can start from it.
	Tags []string
	// Arguments follow "build" on the command line of Docker, Podman and Buildah. The last is the context.
	Arguments []string
}

// imageOf returns the name of a service's image. Names under localhost are never looked up in a registry.
func (p *Project) imageOf(s types.ServiceConfig) string {
	return cmp.Or(s.Image, "localhost/"+strings.Trim(p.WorkloadName(s.Name), "-"))
}

// localNameOf returns Build.LocalName. It is the same for each build of an image, so that old builds do not pile up.
func (p *Project) localNameOf(s types.ServiceConfig) string {
	return fmt.Sprintf("localhost/colloid-build:%.8x", sha256.Sum256([]byte(p.Name+" "+p.imageOf(s))))
}

// plainRepository matches an image's name without a registry or a tag. Not every service's name makes one.
var plainRepository = regexp.MustCompile(`^[a-z0-9]+((\.|__?|-+)[a-z0-9]+)*$`)

func (p *Project) tagsOf(s types.ServiceConfig) []string {
	tags := []string{p.imageOf(s)}
	if s.Image == "" && plainRepository.MatchString(p.dockerImageOf(s)) { // scripts know the image by that name
		tags = append(tags, p.dockerImageOf(s))
	}
	return append(tags, s.Build.Tags...)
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
				p.fail("service "+name, "build."+key, "is not supported; build the image yourself and use `colloid images push`")
			}
		}

		hasOwnerOrMode := func(secret types.ServiceSecretConfig) bool { return secret.UID+secret.GID != "" || secret.Mode != nil }
		if slices.ContainsFunc(s.Build.Secrets, hasOwnerOrMode) {
			p.fail("service "+name, "build.secrets", "uid, gid and mode are not supported; set them in the Dockerfile's RUN --mount")
		}
		if err := p.admitBuild(s); err != nil {
			p.fail("service "+name, "build", err.Error())
		}

		build := Build{Image: p.imageOf(s), LocalName: p.localNameOf(s), Tags: p.tagsOf(s), Arguments: p.buildArguments(s, platform)}
		earlier := slices.IndexFunc(builds, func(b Build) bool { return b.Image == build.Image })
		switch {
		case earlier < 0:
			builds = append(builds, build)
		case !reflect.DeepEqual(builds[earlier], build):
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

// imagePattern matches a subset of the names of images in which no part can be an absolute path or lead upwards.
const imagePattern = `\w[\w.-]*(:\d+)?(/\w[\w.-]*)*(:\w[\w.-]*)?`

// The forms that a project's strings may have in the arguments of a builder. Each flag has further forms that name a file, a
// socket or a namespace of this machine, as in --cache-from=type=local,src=PATH and --network=ns:PATH.
var (
	imageForm    = regexp.MustCompile(`^` + imagePattern + `$`)
	cacheForm    = regexp.MustCompile(`^((type=registry,ref=)?` + imagePattern + `(@sha256:\w+)?|type=gha(,scope=[\w.-]+)?)$`)
	networkForm  = regexp.MustCompile(`^(default|host|none)$`)
	platformForm = regexp.MustCompile(`^\w+(/\w+){0,2}$`)
	wordForm     = regexp.MustCompile(`^\w[\w.-]*$`)
)

// checkForms refuses the strings of a build that a builder could take for a path or a transport.
func (p *Project) checkForms(s types.ServiceConfig) error {
	var problems []error
	check := func(key string, form *regexp.Regexp, expected string, values ...string) {
		for _, value := range values {
			if value != "" && !form.MatchString(value) {
				problems = append(problems, fmt.Errorf("%s is %.100q, expected %s", key, value, expected))
			}
		}
	}

	const word = "letters, digits, _, . and -"
	b := s.Build
	check("image or tags", imageForm, "a name such as web:1", p.tagsOf(s)...)
	check("cache_from", cacheForm, "the name of an image in a registry, or type=gha", b.CacheFrom...)
	check("network", networkForm, "default, host or none", b.Network)
	check("platform", platformForm, "one such as linux/amd64", s.Platform)
	check("target", wordForm, word, b.Target)

	for _, key := range b.SSH {
		check("the ID of an SSH key", wordForm, word, key.ID)
	}
	for _, use := range b.Secrets {
		check("the ID of a secret", wordForm, word, cmp.Or(use.Target, use.Source))

		// Without a source, a builder reads the file that has the secret's ID as its name.
		if secret := p.model.Secrets[use.Source]; secret.File == "" && secret.Environment == "" {
			problems = append(problems, fmt.Errorf("the secret %s needs a file or an environment variable", use.Source))
		}
	}

	return cmp.Or(problems...)
}

// admitBuild checks all that the builder would read from this machine.
func (p *Project) admitBuild(s types.ServiceConfig) error {
	if err := p.checkForms(s); err != nil {
		return err
	}

	// The builder would fetch it with the operator's logins, and nothing here could check its links.
	b := s.Build
	if !filepath.IsAbs(b.Context) {
		if err := p.files.Consent(b.Context); err != nil {
			return err
		}
	}

	if info, err := os.Stat(dockerfileOf(b)); err == nil && info.IsDir() {
		return fmt.Errorf("the Dockerfile %s is a directory", b.Dockerfile)
	}
	if strings.HasSuffix(dockerfileOf(b), ".in") {
		return errors.New("the Dockerfile's name ends in .in, so Buildah and Podman would let it #include any file; rename it")
	}

	sources := []string{b.Context, dockerfileOf(b)}
	for _, name := range ignoreFiles {
		sources = append(sources, filepath.Join(b.Context, name), dockerfileOf(b)+name)
	}

	var fields []string // of arguments that the builder splits at commas

	for _, key := range b.SSH {
		sources, fields = append(sources, key.Path), append(fields, key.Path)
		if key.Path != "" {
			continue
		}
		if err := p.files.Consent(sshAgent); err != nil {
			return err
		}
	}

	for _, use := range b.Secrets {
		secret := p.model.Secrets[use.Source]
		sources, fields = append(sources, secret.File), append(fields, secret.File, secret.Environment)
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
	return p.files.CheckContext(b.Context)
}

// dockerfileOf returns the value of --file. Compose has made a local context absolute. A Dockerfile is relative to the
// context, but --file is not.
func dockerfileOf(b *types.BuildConfig) string {
	if !filepath.IsAbs(b.Context) {
		return b.Dockerfile
	}

	// If the file is missing, Buildah looks for its whole path below the context, and Docker tries the name in lower case.
	// The file that a builder would find is the one that has to be admitted.
	named := filepath.Clean(beside(b.Context, b.Dockerfile))
	lowerCase := filepath.Join(filepath.Dir(named), strings.ToLower(filepath.Base(named)))
	for _, path := range []string{named, filepath.Join(b.Context, named), lowerCase} {
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	return named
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

	add("tag", p.localNameOf(s))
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
