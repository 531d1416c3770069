package demo

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"colloid.net/internal/testenv"
)

// image describes an image with one layer. The demo writes its images itself, so that it needs no builder.
type image struct {
	name        string // names under localhost are never pulled
	config      v1.Config
	files       map[string]string // content by path; all are executable
	directories []tar.Header
}

// write saves the image in the format of `docker save`.
func (i image) write(path string) error {
	complete, err := i.build()
	if err != nil {
		return fmt.Errorf("build %s: %w", i.name, err)
	}

	tag, err := name.NewTag(i.name)
	if err != nil {
		return err
	}

	return tarball.WriteToFile(path, tag, complete)
}

func (i image) build() (v1.Image, error) {
	layer, err := i.layer()
	if err != nil {
		return nil, err
	}

	file := &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, Config: i.config, RootFS: v1.RootFS{Type: "layers"}}
	base, err := mutate.ConfigFile(empty.Image, file)
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(base, static.NewLayer(layer, types.DockerUncompressedLayer))
}

func (i image) layer() ([]byte, error) {
	entries := slices.Clone(i.directories)
	for _, path := range slices.Sorted(maps.Keys(i.files)) {
		entries = append(entries, tar.Header{Name: path, Mode: 0o755, Size: int64(len(i.files[path]))})
	}

	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	for _, entry := range entries {
		if err := w.WriteHeader(&entry); err != nil {
			return nil, err
		}
		if _, err := io.WriteString(w, i.files[entry.Name]); err != nil {
			return nil, err
		}
	}

	err := w.Close()
	return layer.Bytes(), err
}

func writeHelloImage(program, path string) error {
	binary, err := os.ReadFile(program)
	if err != nil {
		return err
	}

	return image{
		name:   "localhost/hello:demo",
		config: v1.Config{Entrypoint: []string{"/hello", "-all"}, User: "65534"},
		files:  map[string]string{"hello": string(binary)},
	}.write(path)
}

// bakeryTag is the tag that each version of the bakery gets in turn.
const bakeryTag = "stable"

// bakeryImages returns the three versions that examples/bakery/Dockerfile would build.
func bakeryImages(program string) ([]image, error) {
	binary, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}

	var images []image
	for _, version := range []string{"1", "2", "3"} {
		images = append(images, image{
			name:   "bakery:" + bakeryTag,
			config: v1.Config{Entrypoint: []string{"/bakery"}, Env: []string{"VERSION=" + version}, User: "65534"},
			files:  map[string]string{"bakery": string(binary)},
		})
	}

	return images, nil
}

// findPostgreSQL returns the directory of a PostgreSQL server from Debian's or Ubuntu's package, or "".
func findPostgreSQL() string {
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // the pattern is valid
	if len(servers) == 0 {
		return ""
	}
	return filepath.Dir(filepath.Dir(servers[len(servers)-1]))
}

// postgresEntrypoint leaves the server's durability settings alone. It flushes a new database once, and not file by file.
const postgresEntrypoint = `#!/bin/sh -e
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	echo "$POSTGRES_PASSWORD" >/var/run/postgresql/password
	initdb --no-sync --no-locale --encoding=UTF8 --auth=scram-sha-256 --pwfile=/var/run/postgresql/password
	echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
	sync -f "$PGDATA"
fi
exec postgres -c 'listen_addresses=*' -c jit=off
`

const postgresImageName = "localhost/postgres:demo"

// postgresImage returns a stand-in for Docker's official image, made from this machine's PostgreSQL.
func postgresImage() (image, error) {
	root := findPostgreSQL()
	paths := []string{"/bin/sh", "/bin/sync", "/usr/share/postgresql/" + filepath.Base(root), "/usr/share/zoneinfo/UTC"}
	for _, file := range []string{"bin/postgres", "bin/initdb", "bin/pg_isready", "lib/plpgsql.so", "lib/dict_snowball.so"} {
		paths = append(paths, filepath.Join(root, file))
	}

	files, err := testenv.ReadWithLibraries(paths...)
	if err != nil {
		return image{}, fmt.Errorf("copy PostgreSQL: %w", err)
	}

	files["entrypoint"] = postgresEntrypoint
	files["etc/passwd"] = "postgres:x:999:999::/:/bin/sh\n"

	return image{
		name: postgresImageName,
		config: v1.Config{
			Cmd: []string{"/entrypoint"}, User: "postgres", StopSignal: "SIGINT",
			Env:          []string{"PATH=/bin:" + root + "/bin", "PGDATA=/var/lib/postgresql/data", "TZ=UTC"},
			ExposedPorts: map[string]struct{}{"5432/tcp": {}},
		},
		files: files,
		directories: []tar.Header{
			{Name: "var/lib/postgresql/data/", Mode: 0o700, Uid: 999, Gid: 999},
			{Name: "var/run/postgresql/", Mode: 0o700, Uid: 999, Gid: 999},
		},
	}, nil
}
