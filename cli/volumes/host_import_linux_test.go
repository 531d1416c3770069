package volumes

import (
	"bytes"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/testenv"
)

func TestImportOfASensitivePathNeedsConfirmation(t *testing.T) {
	directory := t.TempDir()
	os.Mkdir(directory+"/.ssh", 0o700)
	os.Symlink(".ssh", directory+"/config")
	isRoot := os.Geteuid() == 0

	for name, mayBeAllowed := range map[string]bool{directory + "/.ssh": true, directory + "/config": isRoot, "/etc": false, "/var": false} {
		f := Fill{Directory: name}
		if _, err := f.typeHere(); err == nil {
			t.Errorf("%s is imported without a question", name)
		}

		f.Import.Allowed = []string{name}
		if found, err := f.typeHere(); (found == plan.SourceDirectory) != mayBeAllowed {
			t.Errorf("%s with --allow-path: %v, %v", name, found, err)
		}
	}
}

func TestImportFollowsNoLinkOfAContainer(t *testing.T) {
	blog, other := t.TempDir(), t.TempDir()
	os.Mkdir(other+"/2026", 0o700)
	os.Symlink(other, blog+"/uploads")
	os.Lchown(blog+"/uploads", 65534, 65534) // fails unless it is root's

	for _, name := range []string{blog + "/uploads", blog + "/uploads/2026"} {
		f := Fill{Directory: name, Import: Import{Allowed: []string{name}}}
		if _, err := f.typeHere(); err == nil {
			t.Errorf("%s is imported", name)
		}
	}
}

func TestImportKnowsEveryNameOfTheState(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)
	srv, state := t.TempDir(), t.TempDir()
	os.Mkdir(srv+"/lib", 0o700)
	if err := unix.Mount(srv+"/lib", state, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(state, unix.MNT_DETACH)

	if _, err := filetree.OpenHostData(srv, state, true); err == nil {
		t.Error("the state is imported")
	}
}

// A container keeps swapping a directory with a link, at or below the path that is read.
func TestASwappedLinkLeadsNoReaderOut(t *testing.T) {
	testenv.Full(t)
	blog, outside := t.TempDir(), t.TempDir()
	os.Mkdir(blog+"/uploads", 0o700)
	os.WriteFile(blog+"/uploads/file", []byte("picture"), 0o600)
	os.WriteFile(outside+"/file", []byte("hunter2"), 0o600)
	os.Symlink(outside, blog+"/link")
	os.Lchown(blog+"/link", 65534, 65534) // fails unless it is root's

	var container sync.WaitGroup
	t.Cleanup(container.Wait)
	container.Go(func() {
		for t.Context().Err() == nil {
			unix.Renameat2(unix.AT_FDCWD, blog+"/uploads", unix.AT_FDCWD, blog+"/link", unix.RENAME_EXCHANGE)
		}
	})

	project := (&filetree.Project{Root: blog}).WithoutConsent()
	for range 100 {
		for _, path := range []string{blog, blog + "/uploads", blog + "/uploads/file"} {
			var sent bytes.Buffer
			if data, err := filetree.OpenHostData(path, "", true); err == nil {
				changes, _ := changesOf(t, data)
				sent.WriteString(changes)
			}
			if tree, err := scanTree(project, path); err == nil && tree.data != nil {
				changes, _ := changesOf(t, tree.data)
				sent.WriteString(changes)
			}

			content, _ := project.ReadFile(path)
			sent.Write(content)
			files, _ := project.ReadDirectory(path, "/mounted", nil)
			for _, file := range files {
				sent.Write(file.Content)
			}

			if bytes.Contains(sent.Bytes(), []byte("hunter2")) {
				t.Fatalf("reading %s has followed the link", path)
			}
		}
	}
}

func TestDataIsReadWhereItWasAdmitted(t *testing.T) {
	uploads, outside := t.TempDir(), t.TempDir()
	os.WriteFile(outside+"/caf\xe9", []byte("hunter2"), 0o600)
	tree := mustScan(t, uploads, map[string]string{"caf\xe9": "picture"})
	os.Rename(uploads, uploads+".old")
	os.Symlink(outside, uploads)

	if changes, err := changesOf(t, tree.data); err != nil || !strings.Contains(changes, "picture") {
		t.Errorf("the changes lack the admitted file: %v", err)
	}
}
