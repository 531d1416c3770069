package volumes

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/passes"
)

// The source changes in every way between and during the early passes, which connections, crashes and power cuts interrupt.
func TestVolumeAlwaysEqualsItsSource(t *testing.T) {
	seeds, rounds := 1, 10
	if testenv.IsFull() {
		seeds, rounds = testenv.Size(6, 200), 40
	}

	for seed := range seeds {
		isEqual := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := &writer{copyFixture: newCopyFixture(t), Rand: rand.New(rand.NewPCG(uint64(seed), 0))}
			w.change(60)
			for range rounds {
				w.playRound()
			}
			w.finish()
		})
		if !isEqual {
			break
		}
	}
}

// writer changes a source at random. It has few names, sizes and contents, so that earlier states often return.
type writer struct {
	*copyFixture
	*rand.Rand
	mappings []mapping
}

// mapping is the first page of a file.
type mapping struct {
	file *os.File
	page []byte
}

// playRound makes a disturbed pass, and usually checks that a quiet one then makes the tree equal.
func (w *writer) playRound() {
	w.change(w.IntN(20))
	if w.IntN(4) > 0 {
		time.Sleep(tick)
	}

	var o passOptions
	switch w.IntN(4) {
	case 0:
		o.cutAfter = 1 + w.IntN(4*passes.BlockSize)
	case 1:
		o.crashAfter = 1 + w.IntN(30)
	}

	// This goroutine has its own numbers, because it draws any amount of them.
	ctx, stop := context.WithCancel(w.Context())
	var busy sync.WaitGroup
	if other := (&writer{w.copyFixture, rand.New(rand.NewPCG(w.Uint64(), 0)), nil}); w.IntN(3) == 0 {
		o.onStart = func() {
			busy.Go(func() {
				for i := 0; i < 100 && ctx.Err() == nil; i++ {
					other.change(1)
					time.Sleep(100 * time.Microsecond)
				}
			})
		}
	}

	_, err := w.pass(o)
	stop()
	busy.Wait()
	if o.cutAfter == 0 && o.crashAfter == 0 {
		w.must(err)
	}
	if w.IntN(3) == 0 {
		w.cutPower(w.IntN(2) == 0)
	}

	w.change(w.IntN(20))
	if w.IntN(4) > 0 {
		w.mustPass(false)
		w.expectCopy(w.staged())
	}
}

// finish makes a last pass during which a program of the host writes, and then one that succeeds.
func (w *writer) finish() {
	// The pass has left the first file behind when it first sends a part of the last.
	first := w.source + "/!"
	w.must(os.WriteFile(first, []byte("old"), 0o600), os.WriteFile(w.source+"/~", bytes.Repeat([]byte("x"), 16*passes.BlockSize), 0o600))
	before, err := os.Stat(first)
	w.must(err)
	time.Sleep(tick)

	writes := 0
	_, err = w.pass(passOptions{isLast: true, onWrite: func() {
		if writes++; writes == 4 {
			_ = errors.Join(os.WriteFile(first, []byte("new"), 0), os.Chtimes(first, time.Time{}, before.ModTime()))
		}
	}})
	if _, absent := os.Stat(w.root + "/data"); !errors.Is(err, filetree.ErrChanged) || absent == nil {
		w.Fatalf("a last pass over a directory in use: %v", err)
	}

	w.change(10)
	w.mustPass(true)
	w.cutPower(false)
	w.expectCopy(w.root + "/data")
	if _, err := os.Stat(w.root + "/.cache.data"); err == nil {
		w.Error("the stage is left")
	}
}

// change tries some changes. Many make no sense for the entries that they pick, and fail.
func (w *writer) change(count int) {
	changes := []func(){
		w.create, w.create, w.overwrite, w.overwrite, w.overwrite, w.overwrite, w.punch, w.truncate, w.mapFile, w.store, w.store,
		w.setAttribute, w.setACL, w.separate, w.backdate,
		func() { _ = os.Mkdir(w.newName(), 0o755) },
		func() { _ = os.Rename(w.pick(isBelowTop), w.newName()) },
		func() {
			_ = unix.Renameat2(unix.AT_FDCWD, w.pick(isBelowTop), unix.AT_FDCWD, w.pick(isBelowTop), unix.RENAME_EXCHANGE)
		},
		func() { _ = os.Link(w.pick(isRegular), w.newName()) },
		func() { _ = os.Symlink(oneOf(w, "a", "..", "/nowhere"), w.newName()) },
		func() { _ = unix.Mkfifo(w.newName(), 0o600) },
		func() { _ = os.RemoveAll(w.pick(isBelowTop)) },
		func() { _ = os.Lchown(w.pick(isAny), oneOf(w, 0, 33, 999), oneOf(w, 0, 50)) },
		func() { _ = os.Chmod(w.pick(isRegular), oneOf[fs.FileMode](w, 0o400, 0o600, 0o664, 0o755)) },
		func() {
			_ = os.Chmod(w.pick(isDirectory), oneOf(w, 0o700, 0o755, 0o777|fs.ModeSticky, 0o770|fs.ModeSetgid))
		},
	}
	for range count {
		oneOf(w, changes...)()
	}
}

func oneOf[T any](w *writer, choices ...T) T { return choices[w.IntN(len(choices))] }

func isAny(fs.DirEntry) bool         { return true }
func isBelowTop(e fs.DirEntry) bool  { return e.Name() != "source" }
func isRegular(e fs.DirEntry) bool   { return e.Type().IsRegular() }
func isDirectory(e fs.DirEntry) bool { return e.IsDir() }

// pick returns the path of some entry, or "".
func (w *writer) pick(matches func(fs.DirEntry) bool) string {
	var paths []string
	_ = filepath.WalkDir(w.source, func(path string, e fs.DirEntry, err error) error {
		if err == nil && matches(e) {
			paths = append(paths, path)
		}
		return nil
	})

	if len(paths) == 0 {
		return ""
	}
	return oneOf(w, paths...)
}

// newName may be taken. Some of the names sort otherwise as a part of a path.
func (w *writer) newName() string {
	return w.pick(isDirectory) + "/" + oneOf(w, "a", "a-", "a.b", "b", "c", "d", "caf\xe9")
}

func (w *writer) size() int64 {
	return int64(w.IntN(4))*passes.BlockSize + oneOf[int64](w, 0, 0, 1, 5000)
}

func (w *writer) block() []byte { return bytes.Repeat([]byte{byte(w.IntN(3))}, passes.BlockSize) }

func (w *writer) create() {
	file, err := os.OpenFile(w.newName(), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return
	}
	defer file.Close()

	_, _ = file.Write(bytes.Join([][]byte{w.block(), w.block(), w.block(), w.block()}, nil)[:w.size()])
}

func (w *writer) withFile(use func(*os.File)) {
	if file, err := os.OpenFile(w.pick(isRegular), os.O_RDWR, 0); err == nil {
		use(file)
		file.Close()
	}
}

func (w *writer) overwrite() {
	w.withFile(func(file *os.File) {
		for range 1 + w.IntN(3) {
			_, _ = file.WriteAt(w.block()[:oneOf(w, passes.BlockSize, passes.BlockSize, 1)], int64(w.IntN(3))*passes.BlockSize)
		}
	})
}

func (w *writer) punch() {
	w.withFile(func(file *os.File) {
		_ = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, w.size(), 1+w.size())
	})
}

func (w *writer) truncate() { w.withFile(func(file *os.File) { _ = file.Truncate(w.size()) }) }

// backdate hides a write from all but the change time.
func (w *writer) backdate() {
	w.withFile(func(file *os.File) {
		info, _ := file.Stat()
		_, _ = file.WriteAt(w.block()[:min(info.Size(), passes.BlockSize)], 0)
		_ = os.Chtimes(file.Name(), time.Time{}, info.ModTime())
	})
}

// separate replaces a name by a copy, which its other names do not see.
func (w *writer) separate() {
	name := w.pick(isRegular)
	if content, err := os.ReadFile(name); err == nil && os.Remove(name) == nil {
		_ = os.WriteFile(name, content, 0o644)
	}
}

func (w *writer) mapFile() {
	file, err := os.OpenFile(w.pick(isRegular), os.O_RDWR, 0)
	if err != nil {
		return
	}

	page, _ := unix.Mmap(int(file.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
	w.mappings = append(w.mappings, mapping{file, page})
	w.Cleanup(func() {
		_ = unix.Munmap(page)
		file.Close()
	})
}

// store writes through the newest mappings. That leaves a file's times alone if its page is dirty.
func (w *writer) store() {
	for _, m := range w.mappings[max(len(w.mappings)-3, 0):] {
		if info, err := m.file.Stat(); err == nil && info.Size() > 0 && len(m.page) > 0 {
			m.page[0]++
		}
	}
}

func (w *writer) setAttribute() {
	path, name := w.pick(isAny), oneOf(w, "user.a", "user.b=c")
	if unix.Lremovexattr(path, name) != nil {
		_ = unix.Lsetxattr(path, name, []byte{byte(w.IntN(3))}, 0)
	}
}

func (w *writer) setACL() {
	path, name := w.pick(isAny), oneOf(w, fence.AccessACL, fence.DefaultACL)
	if w.IntN(3) == 0 {
		_ = unix.Lremovexattr(path, name)
		return
	}

	type entry struct {
		Tag, Rights uint16
		ID          int32
	}
	const version, owner, user, group, mask, other = 2, 1, 2, 4, 16, 32
	entries := []entry{{owner, 7, -1}, {user, 5, oneOf[int32](w, 33, 70)}, {group, 5, -1}, {mask, 5, -1}, {other, 0, -1}}
	acl, _ := binary.Append(binary.LittleEndian.AppendUint32(nil, version), binary.LittleEndian, entries)
	_ = unix.Lsetxattr(path, name, acl, 0)
}
