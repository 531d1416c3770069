package provision

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
)

// environmentPackages is the environment variable that holds the default of --packages.
const environmentPackages = "COLLOID_PACKAGES"

// source is the output of `make packages`.
type source struct {
	location string // a directory, a package or an HTTPS URL; empty if none is known
	key      string // the OpenSSH public key that must have signed it; a directory needs none

	checksums   string // set only for a package
	isInstalled bool   // the package is a temporary copy of the one on this machine
}

func (s source) String() string {
	if s.isInstalled {
		return "this machine"
	}
	return s.location
}

// remember makes s the default of a context.
func (s source) remember(c *client.Context) {
	if !s.isInstalled {
		c.Packages, c.PackagesKey = s.location, s.key
	}
}

// packageFlags select a source.
type packageFlags struct {
	packages, keyFile string

	found *source // by findSource, which may take seconds
}

func (p *packageFlags) register(command *cobra.Command) {
	command.Flags().StringVar(&p.packages, "packages", "", "`PATH` or HTTPS URL of a release's directory, or the path of one package")
	command.Flags().StringVar(&p.keyFile, "packages-key", "", "`FILE` with the public key that has signed the packages; a URL needs it")
}

// findSource returns the packages that the flags or the context select.
func (p *packageFlags) findSource(ctx context.Context, a *client.App, c *client.Context) (source, error) {
	if p.found != nil {
		return *p.found, nil
	}

	s, err := p.namedSource(a, c)
	if err == nil && s.location == "" {
		s, err = installedSource(ctx, a)
	}
	if err == nil {
		p.found = &s
	}
	return s, err
}

// namedSource is like findSource, but returns an empty source if nothing names one.
func (p *packageFlags) namedSource(a *client.App, c *client.Context) (source, error) {
	location, err := findLocation(a, p.packages, c.Packages)
	if err != nil {
		return source{}, err
	}

	key, err := readSSHKey(a, p.keyFile)
	if err != nil {
		return source{}, err
	}

	info, err := os.Stat(location)
	isFile := err == nil && info.Mode().IsRegular()
	s := source{location: location, key: key}
	switch {
	case isFile && key != "":
		return s, exit.Errorf(exit.Usage, "--packages-key cannot check the single package %s\n  Pass the directory of its release.", s)
	case isFile:
		return sourceOfFile(location)
	case !s.isURL():
		return s, nil
	}

	// A key from the same server would prove nothing.
	s.key = cmp.Or(key, c.PackagesKey)
	if s.key == "" {
		return s, exit.Errorf(exit.Usage, "the packages from %s need a signature check, because the hosts install them as root\n"+
			"  Name the release's public key with --packages-key.", s)
	}
	return s, nil
}

// findLocation returns the first location of: the flag, the environment, the context, and the directory dist of the
// build that this binary is from. The working directory is no candidate, because its packages would run as root.
func findLocation(a *client.App, flag, remembered string) (string, error) {
	// A context outlives a source tree, and may have been copied from another machine.
	if _, err := os.Stat(remembered); filepath.IsAbs(remembered) && errors.Is(err, fs.ErrNotExist) {
		remembered = ""
	}

	given := cmp.Or(flag, a.Variable(environmentPackages), remembered)
	switch {
	case strings.Contains(given, "://") && strings.Contains(given, "@"):
		return "", exit.Errorf(exit.Usage, "--packages: the URL must not contain a password, which the hosts would log")
	case strings.HasPrefix(given, "https://"):
		return strings.TrimSuffix(given, "/"), nil
	case strings.Contains(given, "://"):
		return "", exit.Errorf(exit.Usage, "--packages %s: use HTTPS, because the hosts run its install.sh as root", given)
	case given != "":
		return filepath.Abs(given)
	}

	self, err := os.Executable()
	if err != nil {
		return "", nil
	}

	built := filepath.Join(filepath.Dir(self), "..", "dist")
	isBuildTree := filepath.Base(filepath.Dir(self)) == "bin"
	if _, err := os.Stat(filepath.Join(built, checksumsName)); err != nil || !isBuildTree {
		return "", nil
	}

	return built, nil
}

func (s source) isURL() bool { return strings.HasPrefix(s.location, "https://") }

const (
	checksumsName = "SHA256SUMS"
	signatureName = "SHA256SUMS.sig"
	installerName = "install.sh"
)

// release is the set of packages that one host needs.
type release struct {
	source  source
	version string
	files   []string
}

// fetchFunction defines the shell function that prints the content of a URL.
const fetchFunction = `fetch() { curl -fsSL --proto =https --proto-redir =https "$1"; }
`

// readSource returns a small file of a release. The host itself downloads from a URL.
func (m *machine) readSource(ctx context.Context, from source, name string) (string, error) {
	if from.isURL() {
		return m.run(ctx, nil, fetchFunction+`fetch "$1"`, from.location+"/"+name)
	}

	text, err := m.app.ReadInput(filepath.Join(from.location, name))
	return string(text), err
}

// findRelease chooses the host's packages.
func (m *machine) findRelease(ctx context.Context, from source) (*release, error) {
	checksums := from.checksums
	var err error
	switch {
	case from.location == "":
		return nil, errors.New("no packages to install\n" +
			"  Pass a package, or the directory or URL of a release, to --packages. In a source tree, `make packages` builds them in dist.")
	case from.isURL() && m.facts["downloader"] == "":
		return nil, errors.New("the host has no curl to download the packages\n  Install curl, or pass a directory to --packages.")
	case !from.isFile():
		checksums, err = m.readSource(ctx, from, checksumsName)
	}

	if err != nil {
		return nil, fmt.Errorf("read the list of packages in %s: %w", from, err)
	}

	names := []string{"colloid"}
	if m.facts["controld"] != "" {
		names = append(names, "colloid-controld")
	}

	r := &release{source: from}
	for _, name := range names {
		suffix := "_" + m.architecture() + "." + m.facts["format"]
		pattern := `(?m)^[0-9a-f]{64}  (` + name + `_([0-9A-Za-z.+~]+)` + regexp.QuoteMeta(suffix) + `)$`
		match := regexp.MustCompile(pattern).FindStringSubmatch(checksums)
		if match == nil {
			return nil, fmt.Errorf("%s has no package %s_VERSION%.40s\n  Pass that package, or a release that has it, to --packages.", from, name, suffix)
		}
		r.files = append(r.files, match[1])
		r.version = match[2]
	}

	return r, nil
}

// installScript installs from the URL $1 or, if that is empty, from the archive on standard input. install.sh verifies
// the checksums, so an interrupted upload installs nothing, and also their signature if it is from a signed release.
// If $2 is a public key, install.sh runs only if that key has signed it. $3 is the package that the operator was shown, which a
// mirror must not replace with that of an older release.
//
// Once the package manager has started, it must finish even if the connection is lost. It therefore writes to a file,
// and a repeated command waits for the lock. The daemons must not inherit the lock. A new host often installs its own
// updates, so the script also waits five minutes for dpkg.
const installScript = fetchFunction + `
work=$(mktemp -d /var/tmp/colloid-install.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap '' HUP PIPE
if [ -n "$1" ]; then
	for name in install.sh SHA256SUMS SHA256SUMS.sig; do fetch "$1/$name" >"$work/$name"; done
else
	tar -xof - -C "$work"
fi
if [ -n "$2" ]; then
	echo "$2" >"$work/key"
	echo "colloid $2" >"$work/signers"
	(cd "$work" && ssh-keygen -Y verify -f signers -I colloid -n colloid-release -s SHA256SUMS.sig <SHA256SUMS &&
		grep -qxF "$(sha256sum install.sh)" SHA256SUMS) ||
		{ echo "the packages are not signed by the key of --packages-key; nothing was installed" >&2; exit 1; }
fi
cut -c 67- "$work/SHA256SUMS" | grep -qxF "$3" || { echo "the source no longer has $3; nothing was installed" >&2; exit 1; }
tries=0
until LC_ALL=C flock -o /run/colloid-install.lock sh "$work/install.sh" ${2:+--key "$work/key"} "${1:-$work}" </dev/null >"$work/log" 2>&1; do
	tries=$((tries + 1))
	if [ $tries = 60 ] || ! grep -q 'locked by ' "$work/log"; then
		tail -n 10 "$work/log" >&2 # dpkg and the installed package print several lines after the cause
		exit 1
	fi
	sleep 5
done
`

// install installs or upgrades the packages.
func (m *machine) install(ctx context.Context, r *release) error {
	m.say("installing Colloid %s", r.version)
	if r.source.isURL() {
		_, err := m.run(ctx, nil, installScript, r.source.location, r.source.key, r.files[0])
		return err
	}

	reader, writer := io.Pipe()
	packed := make(chan error, 1)
	go func() {
		err := m.pack(writer, r)
		writer.CloseWithError(err)
		packed <- err
	}()

	_, err := m.run(ctx, reader, installScript, "", r.source.key, r.files[0])
	reader.Close()

	// A local failure is the cause of the host's, and a closed pipe its consequence.
	if packErr := <-packed; packErr != nil && !errors.Is(packErr, io.ErrClosedPipe) {
		return packErr
	}

	return err
}

// pack writes the release as a tar archive.
func (m *machine) pack(to io.Writer, r *release) error {
	if r.source.isFile() {
		return m.packLone(to, r)
	}

	names := []string{checksumsName, installerName}
	// Only `make release` signs. Its install.sh refuses to go on without the signature.
	if _, err := os.Stat(filepath.Join(r.source.location, signatureName)); !errors.Is(err, os.ErrNotExist) {
		names = append(names, signatureName)
	}

	archive := tar.NewWriter(to)
	for _, name := range append(names, r.files...) {
		if err := m.packFile(archive, filepath.Join(r.source.location, name)); err != nil {
			return err
		}
	}

	return archive.Close()
}

const (
	uploadStep       = 1 << 20 // bytes
	progressInterval = 3 * time.Second
)

func (m *machine) packFile(archive *tar.Writer, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: info.Name(), Size: info.Size(), Mode: 0o644}); err != nil {
		return err
	}

	reported := time.Now()
	for sent := int64(0); sent < info.Size(); sent += uploadStep {
		if time.Since(reported) >= progressInterval {
			m.say("sent %d of %d MiB", sent>>20, info.Size()>>20)
			reported = time.Now()
		}
		if _, err := io.CopyN(archive, file, min(uploadStep, info.Size()-sent)); err != nil {
			return err
		}
	}

	return nil
}
