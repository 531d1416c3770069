package e2e

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/test/e2e/debimage"
)

// returningProject has each kind of path that a move fills, an empty webroot, and two single files. Its snapshot volume cannot be live.
const returningProject = `services:
  web:
    ` + returningService + `
    command: httpd -f -h /www
    ports: ["80:80"]
    volumes: ["db:/db", "./data:/data", "/opt/shop/media:/media", "./webroot:/www:ro", "./rows:/rows", "./web.conf:/web.conf"]
  cache:
    ` + returningService + `
    command: sleep 100000
    volumes: ["./cache:/cache"]
    x-colloid: {replication: snapshot}
volumes: {db: {}}
x-colloid: {replicate: [/opt/shop/media]}
`

const returningService = `image: localhost/box:1
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1s}}`

// returningPaths are the directories of returningProject that have files.
var returningPaths = []string{"/home/admin/shop/data", "/home/admin/shop/cache", "/opt/shop/media", dockerDataRoot + "/volumes/shop_db/_data"}

// aclFor returns an ACL that gives all rights to the owner and to one user, and none to the group.
func aclFor(user uint32) string {
	const owner, named, group, mask, others, noID = 0x01, 0x02, 0x04, 0x10, 0x20, 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][3]uint32{{owner, 7, noID}, {named, 7, user}, {group, 0, noID}, {mask, 7, noID}, {others, 0, noID}} {
		acl = binary.LittleEndian.AppendUint32(acl, e[0]|e[1]<<16)
		acl = binary.LittleEndian.AppendUint32(acl, e[2])
	}
	return string(acl)
}

// uploadFilesWithRights writes /root/rights.tar, whose entries have owners, modes, ACLs and attributes.
func (h dockerHost) uploadFilesWithRights() {
	h.t.Helper()
	access, inherited := volumepb.XattrKey(fence.AccessACL), volumepb.XattrKey(fence.DefaultACL)

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, entry := range []tar.Header{
		{Name: "./", Mode: 0o770, Uid: 999, Gid: 33, PAXRecords: map[string]string{access: aclFor(1001)}},
		{Name: "./plain", Mode: 0o640, Uid: 33, Gid: 34},
		{Name: "./shared", Mode: 0o770, Uid: 999, Gid: 100, PAXRecords: map[string]string{access: aclFor(1002), volumepb.XattrKey("user.note"): "kept"}},
		{Name: "./team/", Mode: 0o2770, Gid: 50, PAXRecords: map[string]string{inherited: aclFor(1003)}},
		{Name: "./team/older", Mode: 0o600, Uid: 65534},
		{Name: "./link", Typeflag: tar.TypeSymlink, Linkname: "plain", Uid: 33},
	} {
		h.check(w.WriteHeader(&entry))
	}

	h.check(errors.Join(w.Close(), os.WriteFile(h.laptop.path("rights.tar"), archive.Bytes(), 0o644)))
	h.shell("ssh root@host1 'cat >rights.tar' <rights.tar")
}

const tarWithRights = "tar --numeric-owner --xattrs --xattrs-include='*'"

// rightsIn describes each entry of a directory, except the file new.
func (h dockerHost) rightsIn(directory string) string {
	h.t.Helper()
	encoded := h.asRoot(tarWithRights + " --sort=name --exclude=new -C " + directory + " -c . | base64")

	var text strings.Builder
	r := tar.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(encoded)))
	for {
		entry, err := r.Next()
		if err == io.EOF {
			return text.String()
		}
		h.check(err)

		fmt.Fprintf(&text, "\n%s %d:%d %o", entry.Name, entry.Uid, entry.Gid, entry.Mode)
		for _, key := range slices.Sorted(maps.Keys(entry.PAXRecords)) {
			// An export has the mark of the fill.
			if name, isAttribute := volumepb.XattrName(key); isAttribute && name != "user.colloid.source" {
				fmt.Fprintf(&text, " %s=%x", name, entry.PAXRecords[key])
			}
		}
	}
}

// returnWithExport follows the guide's way back for a project with a volume that is not live, and runs the commands that it is told.
func (h dockerHost) returnWithExport(project string) (refusal string) {
	h.t.Helper()
	in := "cd " + project + "\n"
	steps := strings.ReplaceAll(documentedBlock(h.t, moveGuide, "colloid stop"), "shop", project)
	refusal = h.expectAs("admin", 1, in+steps, "Docker lacks the current files", "--xattrs-include='*'", "--accept exported")
	h.t.Log(refusal)

	script := in
	for line := range strings.Lines(refusal) {
		if strings.HasPrefix(line, "    ") {
			script += line
		}
	}

	_, start, _ := strings.Cut(steps, "colloid moved rm "+project)
	h.asAdmin(script + "colloid moved rm " + project + " --accept exported" + start)
	return refusal
}

// listenOn returns a command that binds a port as certbot does.
func listenOn(port string) string {
	return `perl -MIO::Socket::INET -e 'IO::Socket::INET->new(LocalPort => ` + port + `, Listen => 1, ReuseAddr => 1) or die "bind: $!"'`
}

func TestWayBackReturnsEveryFileWithItsRights(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)
	h.loadImage("localhost/box:1", debimage.Image(t, v1.Config{}))
	h.uploadFilesWithRights()

	h.writeFile("shop/compose.yaml", returningProject)
	h.asAdmin("cd shop; mkdir webroot; touch rows web.conf; sudo docker compose up -d")
	before := map[string]string{}
	for _, path := range returningPaths {
		h.asRoot(tarWithRights + " -C " + path + " -xf rights.tar")
		before[path] = h.rightsIn(path)
		if !strings.Contains(before[path], fence.DefaultACL) {
			t.Fatalf("%s has no ACL: %s", path, before[path])
		}
	}

	h.initCluster()
	const move = "cd shop; colloid up --from-docker=shop --accept no-backup --accept stale-directory"
	h.step("a single file is refused", func() {
		if said := h.expectAs("admin", 2, move, "single file ./rows", "--accept read-only-file"); strings.Contains(said, "single file ./web.conf") {
			t.Errorf("old settings are refused:\n%s", said)
		}
		t.Log(h.asAdmin(move+" --accept read-only-file", "shop has moved from Docker"))
	})

	const visit = "curl -sSf --retry 5 --retry-all-errors --retry-delay 1 127.0.0.1/token"
	h.step("an empty read-only directory is live, and stays so", func() {
		h.asAdmin("cd shop; echo challenge >webroot/token; curl -sSf 127.0.0.1/token; colloid up -d", "challenge", "shop-web unchanged")
	})

	h.step("a program of the host has port 80 between a stop and a start", func() {
		listen := listenOn("80")
		h.expectAs("root", 98, listen, "bind")
		for _, pair := range [][2]string{{"stop web", "start web"}, {"stop", "start"}, {"down", "up -d"}} {
			h.asRoot("cd ~admin/shop; docker compose "+pair[0]+"; "+listen+"; docker compose "+pair[1]+"; "+visit, "challenge")
		}
	})

	h.step("the way back", func() {
		h.asAdmin("cd shop; colloid exec -T web sh -c 'for d in db data media; do echo later >/$d/new; done'; colloid exec -T cache sh -c 'echo later >/cache/new'")
		h.expectAs("admin", 1, "colloid moved rm shop --accept exported", "is a live directory", "still deployed")

		if refusal := h.returnWithExport("shop"); !strings.Contains(refusal, "current files of shop-cache\n") || strings.Count(refusal, "Docker lacks") > 1 {
			t.Error("the command asks for other exports than that of the snapshot volume")
		}

		for _, path := range returningPaths {
			if after := h.rightsIn(path); after != before[path] {
				t.Errorf("%s has%s\nwant%s", path, after, before[path])
			}
			h.asRoot("cat "+path+"/new; touch "+path+"/new; ! mountpoint -q "+path, "later")
		}
		h.asRoot(visit+`; test -z "$(docker ps -aq --filter label=net.colloid.moved)"`, "challenge")
	})

	const pair = "services:\n  db:\n    " + returningService + "\n    command: sleep 100000\n    volumes: [db:/db]\n" +
		"  app:\n    " + returningService + "\n    command: sleep 100000\n    volumes: [./library:/library]\nvolumes: {db: {}}\n"
	const write = "colloid exec -T db touch /db/old; colloid exec -T app touch /library/photo\n"
	const hasOnlyPhoto = "colloid exec -T db test ! -e /db/old; colloid exec -T app test -e /library/photo"

	h.step("up follows down --volumes", func() {
		h.writeFile("photos/compose.yaml", pair)
		h.asAdmin("cd photos; mkdir library; colloid up -d --attach=false\n" + write + "colloid down --volumes --yes; colloid up -d --attach=false\n" + hasOnlyPhoto)
	})

	h.step("the remedy for docker volume rm empties the volume", func() {
		h.writeFile("wiki/compose.yaml", pair)
		h.asAdmin("cd wiki; sudo docker compose up -d; colloid up --from-docker=wiki --accept no-backup\n" + write + "sudo docker compose down")
		refusal := h.expectAs("admin", 2, "sudo docker volume rm wiki_db")
		h.asAdmin("cd wiki; " + adviceIn(t, refusal, "--only") + "; sudo docker compose up -d\n" + hasOnlyPhoto)
	})

	h.step("a copy is out of date once a one-off job has written to its volume", func() {
		h.asAdmin("cd wiki; colloid stop; colloid volumes detach; colloid run --rm --no-deps --attach=false -T db touch /db/later; colloid delete -p wiki")
		if said := h.expectAs("admin", 1, "colloid moved rm wiki", "current files of wiki-db"); strings.Contains(said, "current files of wiki-library") {
			t.Errorf("an unchanged volume is refused:\n%s", said)
		}
	})
}
