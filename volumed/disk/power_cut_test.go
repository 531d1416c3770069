package disk_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
)

// The kernel refuses to sync a device without storage, which shows that it was asked.
func TestSyncReachesTheKernel(t *testing.T) {
	for name, err := range map[string]error{"Sync": disk.Sync(os.DevNull), "SyncAll": disk.SyncAll([]string{os.DevNull})} {
		if !errors.Is(err, syscall.EINVAL) {
			t.Errorf("%s returned %v, want the kernel's %v", name, err, syscall.EINVAL)
		}
	}
}

// A platter holds only what POSIX promises to keep: the contents of each file and directory at its last fsync.
type platter struct {
	mutex       sync.Mutex
	files       map[uint64][]byte // by inode
	directories map[uint64][]fs.FileInfo
}

func inode(info fs.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }

func (p *platter) sync(path string) error {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		p.files[inode(info)], err = os.ReadFile(path)
		return err
	}

	entries, err := os.ReadDir(path)
	p.directories[inode(info)] = nil
	for _, entry := range entries {
		if child, err := entry.Info(); err == nil {
			p.directories[inode(info)] = append(p.directories[inode(info)], child)
		}
	}

	return err
}

// recover creates what a file or directory would hold after a power cut.
func (p *platter) recover(info fs.FileInfo, path string) error {
	if !info.IsDir() {
		return os.WriteFile(path, p.files[inode(info)], 0o600)
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}

	for _, child := range p.directories[inode(info)] {
		if err := p.recover(child, filepath.Join(path, child.Name())); err != nil {
			return err
		}
	}

	return nil
}

// Killing the process cannot show a missing sync, because the page cache survives.
func TestASnapshotSurvivesAPowerCut(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	before, after := t.TempDir(), t.TempDir()
	r, err := filereplica.Open(before)
	must(err)
	must(r.Own(t.Context(), 1, 1, true))
	must(r.Claim())

	p := &platter{files: map[uint64][]byte{}, directories: map[uint64][]fs.FileInfo{}}
	must(filepath.WalkDir(before, func(path string, _ fs.DirEntry, _ error) error { return p.sync(path) }))
	disk.ReplaceFsync(t, func(fd int) error { return p.sync(fmt.Sprint("/proc/self/fd/", fd)) })

	const orders = "the first order"
	must(os.MkdirAll(before+"/live/data", 0o700))
	must(os.WriteFile(before+"/live/data/orders", []byte(orders), 0o600))
	_, err = r.Snapshot(t.Context(), nil, filereplica.Purpose{})
	must(err)
	want := r.Head().ID

	root, err := os.Stat(before)
	must(err)
	must(p.recover(root, after))

	r, err = filereplica.Open(after)
	must(err)
	if head := r.Head(); head == nil || head.ID != want {
		t.Fatal("the snapshot is gone")
	}

	must(r.Stage(t.Context(), r.Head()))
	if got, err := os.ReadFile(r.TakeStaged() + "/data/orders"); string(got) != orders {
		t.Errorf("the snapshot holds %q, want %q: %v", got, orders, err)
	}
}
