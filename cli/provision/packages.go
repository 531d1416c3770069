package provision

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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

// source is a directory or an HTTPS URL with the output of `make packages`. It is empty if none is known.
type source string

func registerPackages(command *cobra.Command, packages *string) {
	command.Flags().StringVar(packages, "packages", "", "`DIRECTORY` or HTTPS URL with the output of \"make packages\"")
}

// findSource returns the first source of: the flag, the environment, the context, and the directory dist of the
// build that this binary is from. The working directory is no candidate, because its packages would run as root.
func findSource(a *client.App, flag, remembered string) (source, error) {
	given := cmp.Or(flag, a.Variable(environmentPackages), remembered)
	switch {
	case strings.Contains(given, "://") && strings.Contains(given, "@"):
		return "", exit.Errorf(exit.Usage, "--packages: the URL must not contain a password, which the hosts would log")
	case strings.HasPrefix(given, "https://"):
		return source(strings.TrimSuffix(given, "/")), nil
	case strings.Contains(given, "://"):
		return "", exit.Errorf(exit.Usage, "--packages %s: use HTTPS, because the hosts run its install.sh as root", given)
	case given != "":
		absolute, err := filepath.Abs(given)
		return source(absolute), err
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

	return source(built), nil
}

func (s source) isURL() bool { return strings.HasPrefix(string(s), "https://") }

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

// findRelease chooses the host's packages. The host itself downloads from a URL.
func (m *machine) findRelease(ctx context.Context, from source) (*release, error) {
	var checksums string
	var err error
	switch {
	case from == "":
		return nil, errors.New("no packages to install: run `make packages`, and pass its directory dist to --packages")
	case from.isURL() && m.facts["downloader"] == "":
		return nil, errors.New("it has no curl: install it, or pass a directory to --packages")
	case from.isURL():
		checksums, err = m.run(ctx, nil, fetchFunction+`fetch "$1"`, string(from)+"/"+checksumsName)
	default:
		var text []byte
		text, err = m.app.ReadInput(filepath.Join(string(from), checksumsName))
		checksums = string(text)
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
			return nil, fmt.Errorf("%s has no package %s_VERSION%.40s", from, name, suffix)
		}
		r.files = append(r.files, match[1])
		r.version = match[2]
	}

	return r, nil
}

// installScript installs from the URL $1 or, if that is empty, from the archive on standard input. install.sh verifies
// the checksums, so an interrupted upload installs nothing, and also their signature if it is from a signed release.
//
// Once the package manager has started, it must finish even if the connection is lost. It therefore writes to a file,
// and a repeated command waits for the lock. The daemons must not inherit the lock. A new host often installs its own
// updates, so the script also waits five minutes for dpkg.
const installScript = fetchFunction + `
work=$(mktemp -d /var/tmp/colloid-install.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap '' HUP PIPE
if [ -n "$1" ]; then fetch "$1/install.sh" >"$work/install.sh"; else tar -xof - -C "$work"; fi
tries=0
until LC_ALL=C flock -o /run/colloid-install.lock sh "$work/install.sh" "${1:-$work}" </dev/null >"$work/log" 2>&1; do
	tries=$((tries + 1))
	if [ $tries = 60 ] || ! grep -q 'locked by another process' "$work/log"; then
		tail -n 5 "$work/log" >&2
		exit 1
	fi
	sleep 5
done
`

// install installs or upgrades the packages.
func (m *machine) install(ctx context.Context, r *release) error {
	m.say("installing Colloid %s", r.version)
	if r.source.isURL() {
		_, err := m.run(ctx, nil, installScript, string(r.source))
		return err
	}

	reader, writer := io.Pipe()
	packed := make(chan error, 1)
	go func() {
		err := m.pack(writer, r)
		writer.CloseWithError(err)
		packed <- err
	}()

	_, err := m.run(ctx, reader, installScript, "")
	reader.Close()

	// A local failure is the cause of the host's, and a closed pipe its consequence.
	if packErr := <-packed; packErr != nil && !errors.Is(packErr, io.ErrClosedPipe) {
		return packErr
	}

	return err
}

// pack writes the release as a tar archive.
func (m *machine) pack(to io.Writer, r *release) error {
	names := []string{checksumsName, installerName}
	// Only `make release` signs. Its install.sh refuses to go on without the signature.
	if _, err := os.Stat(filepath.Join(string(r.source), signatureName)); !errors.Is(err, os.ErrNotExist) {
		names = append(names, signatureName)
	}

	archive := tar.NewWriter(to)
	for _, name := range append(names, r.files...) {
		if err := m.packFile(archive, filepath.Join(string(r.source), name)); err != nil {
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
