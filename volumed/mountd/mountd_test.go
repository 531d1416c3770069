package mountd

import (
	"bytes"
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
)

// superblock returns the superblock of a new file system, after applying debugfs commands to it.
func superblock(t *testing.T, options string, commands ...string) []byte {
	mkfs, err := findMkfs()
	if err != nil {
		t.Skip("needs the Debian package e2fsprogs")
	}

	image := filepath.Join(t.TempDir(), "image")
	all := []*exec.Cmd{exec.Command(mkfs, "-q", "-F", "-b", "4096", "-O", features+options, image, "16M")}
	for _, command := range commands {
		all = append(all, exec.Command(filepath.Join(filepath.Dir(mkfs), "debugfs"), "-w", "-R", command, image))
	}

	for _, command := range all {
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", command, err, output)
		}
	}

	content, err := os.ReadFile(image)
	if err != nil {
		t.Fatal(err)
	}

	return content[superblockOffset:][:superblockSize]
}

func TestHostileSuperblocksAreRefused(t *testing.T) {
	if size, err := parseSuperblock(superblock(t, "")); err != nil || size != 16<<20 {
		t.Fatalf("a volume's own superblock: %d bytes, %v", size, err)
	}

	for want, block := range map[string][]byte{
		"panic":         superblock(t, "", "ssv errors 3"),
		"mount options": superblock(t, "", "ssv mount_opts errors=panic"),
		"journal":       superblock(t, "", "ssv journal_dev 2049"),
		"features":      superblock(t, ",inline_data"),
		"no ext4":       make([]byte, superblockSize),
	} {
		if _, err := parseSuperblock(block); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

func FuzzParseSuperblock(f *testing.F) {
	block := make([]byte, superblockSize)
	for offset, value := range map[int]uint32{0x18: 2, 0x38: 0xef53, 0x5c: hasJournal, 0xe0: 8} {
		binary.LittleEndian.PutUint32(block[offset:], value)
	}

	f.Add(block)
	f.Fuzz(func(t *testing.T, block []byte) {
		if size, err := parseSuperblock(block); err == nil && (size < 0 || block[0x200] != 0) {
			t.Fatalf("accepted a file system of %d bytes with the options %q", size, block[0x200:0x240])
		}
	})
}

func FuzzParsePolicy(f *testing.F) {
	for _, text := range []string{"", "sync_volumes true", "sync_volumes false", "# sync_volumes true", "allow true"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		if policy, err := ParsePolicy("mountd.policy", text); err == nil && policy.Allow && !bytes.Contains(text, []byte("sync_volumes")) {
			t.Fatal("the policy allows mounts without saying so")
		}
	})
}

// A program renames a file that it has not synced, and a database's commit then takes the rename to the device.
func TestPowerCutLeavesNoEmptyFileBehindARename(t *testing.T) {
	testenv.Needs(t, testenv.BlockDevices)
	mkfs, err := findMkfs()
	if err != nil {
		t.Skip("needs the Debian package e2fsprogs")
	}

	command := exec.Command("sh", "-ec", `
		"$1" -q -b 4096 -O "$2" device 16M >/dev/null
		mkdir before after
		mount -o "loop,$3" device before
		echo content >before/draft
		mv before/draft before/file
		echo commit >before/database
		sync before/database
		cp device cut
		mount -o "loop,$3" cut after
		cat after/file`, "sh", mkfs, features, mountOptions)
	command.Dir = t.TempDir()
	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}

	if output, err := command.CombinedOutput(); err != nil || string(output) != "content\n" {
		t.Errorf("the file has %q, %v; want its content", output, err)
	}
}
