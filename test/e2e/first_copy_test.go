package e2e

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

func TestFirstCopyContinuesAfterAnInterruption(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	hosts := startThreeHosts(t)

	// This ssh loses its connection after 28 MB, so a copy that began anew would never finish. On a busy machine, several of
	// those megabytes are still in buffers then, and have to be sent again.
	hosts.write("lossy/ssh", "#!/bin/sh\nstdbuf -o0 head -c 28000000 | "+hosts.path("bin/ssh")+` "$@"`+"\n")
	kinds := []string{"sync", "snapshot"}
	for _, kind := range kinds {
		for i := range 32 {
			content := make([]byte, 1<<20)
			rand.Read(content)
			hosts.write(fmt.Sprintf("%s/data/%02d", kind, i), string(content))
		}
		hosts.write(kind+"/data/large", "")
		hosts.write(kind+"/compose.yaml", fmt.Sprintf(dataProject, hosts.n.in("idle:1"), "", kind))
		hosts.shell("cd " + kind + "/data; chown 1234:5678 01; chmod 400 01; ln 02 link")
	}

	var running sync.WaitGroup
	for _, kind := range kinds {
		use := func(t *testing.T) {
			f := hosts.within(t)
			up := "cd " + kind + "; PATH=$HOME/lossy:$PATH colloid up -d"
			f.expect(1, up, "filling volume", "Deploy again")

			// Both of these files have arrived.
			f.shell("cd " + kind + "/data; cp -p 00 ../00; echo changed | dd of=00 conv=notrunc; touch -r ../00 00; rm 03")
			f.shell(up, "from an earlier copy")

			const describe = `sh -c 'cd data; ls -A; sha256sum *; stat -c %u:%g:%a:%h:%Y *'`
			want := f.shell("cd " + kind + "; LC_ALL=C " + describe)
			if got := f.shell("colloid exec -w / " + kind + "-app " + describe); got != want {
				t.Errorf("the volume has\n%s\nwant\n%s", got, want)
			}
		}
		running.Go(func() { t.Run(kind, use) })
	}
	running.Wait()

	for _, cell := range hosts.n.Cells {
		if stages, _ := filepath.Glob(cell.Directory + "/*/groups/*/live/.cache.*"); len(stages) > 0 {
			t.Errorf("%v are left", stages)
		}
	}
}

func TestFirstCopyChecksTheSpace(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := crowdedFixture{syncCounter: startOnDisks(t, cluster.Options{}, ".", "1G")}

	// The data is on the host's own disk, as it is before a move.
	project := filepath.Join(f.Cells[0].Directory, "project")
	f.must(shellIn(f.Directory, "mkdir -p "+project+"/data; cd "+project+"/data; truncate -s 2G holes; fallocate -l 600M large"))
	file := filepath.Join(project, "project.colloid")
	text := fmt.Sprintf("stateful app { process %s; port %d; replication sync; volume data /data from=./data; update min_ready=1s }",
		f.Program("hello"), f.port)
	f.must(os.WriteFile(file, []byte(text), 0o600))

	awaitSpace := func(isEnough bool) {
		f.wait("the host to report its free space", func(ctx context.Context) error {
			status, err := f.Cells[0].Status(ctx)
			if err == nil && (status.Cells[0].VolumeSpaceMiB == nil || (*status.Cells[0].VolumeSpaceMiB > 400) != isEnough) {
				err = errors.New("it has not")
			}
			return err
		})
	}

	awaitSpace(false)
	const refusal = `nothing was written, because the copy of \S*data \(600\S*MiB\) needs \S+ on \S+, where only \S+ is free.*larger disk`
	f.colloid(1, refusal, "apply", "--dry-run", allowTemporary, "-f", file)
	f.colloid(1, refusal, "apply", allowTemporary, "-f", file)
	f.colloid(0, `^\[\]`, "volumes", "ls", "-o", "json")

	f.must(shellIn(project, "rm data/holes data/large; head -c 200M /dev/urandom >data/small"))
	awaitSpace(true)
	f.colloid(0, "filling volume", "apply", "--wait", allowTemporary, "-f", file)
}
