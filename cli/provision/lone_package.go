package provision

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/packaging"
)

// This file turns a package without its release into a source: a file that the operator names, or the .deb that is installed
// on the operator's machine. No other host is asked for one, because no host decides what another runs.

// repackProgram writes the installed .deb to a directory, and prints its path.
const repackProgram = "/usr/share/colloid/repack"

// isFile reports whether the source is a single package.
func (s source) isFile() bool { return s.checksums != "" }

// sourceOfFile returns the source with one package, and that of the control plane if it lies beside it.
func sourceOfFile(file string) (source, error) {
	suffix, isPackage := strings.CutPrefix(filepath.Base(file), "colloid_")
	if !isPackage {
		return source{}, exit.Errorf(exit.Usage, "--packages %s: the name of the file does not show its version\n"+
			"  Give the package its original name, such as colloid_0.1.0_amd64.deb.", file)
	}

	checksum, err := checksumLine(file)
	control, _ := checksumLine(filepath.Join(filepath.Dir(file), "colloid-controld_"+suffix)) // few hosts need it
	return source{location: file, checksums: checksum + control}, err
}

// checksumLine returns a package's line as sha256sum prints it.
func checksumLine(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return "", err
	}
	return fmt.Sprintf("%x  %s\n", hash.Sum(nil), filepath.Base(path)), nil
}

// packLone is like pack for a single package, and supplies the other files of a release.
func (m *machine) packLone(to io.Writer, r *release) error {
	archive := tar.NewWriter(to)
	for name, text := range map[string]string{checksumsName: r.source.checksums, installerName: packaging.Installer} {
		if err := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(text)), Mode: 0o644}); err != nil {
			return err
		}
		if _, err := io.WriteString(archive, text); err != nil {
			return err
		}
	}

	for _, name := range r.files {
		if err := m.packFile(archive, filepath.Join(filepath.Dir(r.source.location), name)); err != nil {
			return err
		}
	}
	return archive.Close()
}

// installedSource returns the package that is installed on this machine, or no source if there is none.
func installedSource(ctx context.Context, a *client.App) (source, error) {
	if exec.CommandContext(ctx, repackProgram, "--check").Run() != nil {
		return source{}, nil
	}

	directory, err := os.MkdirTemp("/var/tmp", "colloid-package.") // /tmp may be in memory
	if err != nil {
		return source{}, err
	}
	a.AtExit(func() { os.RemoveAll(directory) })

	a.Talk("using the package that is installed on this machine")
	var complaint strings.Builder
	repack := exec.CommandContext(ctx, repackProgram, directory)
	repack.Stderr = &complaint
	path, err := repack.Output()
	if err != nil {
		return source{}, fmt.Errorf("copy the installed package: %w: %s\n  Pass its file to --packages.", err, strings.TrimSpace(complaint.String()))
	}

	s, err := sourceOfFile(strings.TrimSpace(string(path)))
	s.isInstalled = true
	return s, err
}
