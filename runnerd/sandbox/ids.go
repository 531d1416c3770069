package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"colloid.net/ipc/fence"
	"colloid.net/runnerd/record"
)

// The ID ranges of instances.
const (
	idFirst   = fence.FirstInstanceID
	rangesMax = (fence.FirstUnfinishedID - idFirst) / IDCount
)

// Allocator assigns each instance a unique range of IDCount UIDs and GIDs. Assignments are persisted before use.
// Released ranges are reused as late as possible, so leftover files do not soon belong to another instance. It is safe
// for concurrent use.
type Allocator struct {
	path    string
	saving  sync.Mutex     // held while waiting for the disk; taken before mutex
	returns sync.WaitGroup // the saves that Return has begun

	mutex     sync.Mutex
	next      int
	taken     map[string]int // range index by instance name
	isSaveDue bool           // a save of Return has yet to read taken
}

// OpenAllocator loads an allocator's file, which need not exist. A corrupt file is an error, because a range could be
// assigned twice.
func OpenAllocator(path string) (*Allocator, error) {
	a := &Allocator{path: path, taken: map[string]int{}}
	r, err := record.Load(path)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the id ranges in %s: %w", path, err)
	}
	if err := a.parse(r); err != nil {
		return nil, err
	}

	return a, nil
}

// parse is the inverse of save.
func (a *Allocator) parse(r record.Record) error {
	a.next = int(r.Uint("next"))
	used := map[int]bool{}
	for _, text := range r["range"] {
		number, name, found := strings.Cut(text, " ")
		n, err := strconv.Atoi(number)
		hasName := found && name != ""
		inRange := err == nil && 0 <= n && n < rangesMax
		if !hasName || !inRange || used[n] {
			return fmt.Errorf("the id ranges in %s are damaged at %.80q: stop all containers and remove the file", a.path, text)
		}

		used[n] = true
		a.taken[name] = n
	}

	if a.next < 0 || a.next >= rangesMax || len(a.taken) != len(r["range"]) {
		return fmt.Errorf("the id ranges in %s are damaged: stop all containers and remove the file", a.path)
	}

	return nil
}

// Take returns the first ID of an instance's range, assigning one if necessary. It waits for the disk.
func (a *Allocator) Take(name string) (uint32, error) {
	a.saving.Lock()
	defer a.saving.Unlock()

	before := a.next // changes only under both locks
	n, isNew, err := a.assign(name)
	if err != nil {
		return 0, err
	}
	if !isNew {
		return baseOf(n), nil
	}

	if err := a.save(); err != nil {
		a.mutex.Lock()
		defer a.mutex.Unlock()
		delete(a.taken, name)
		a.next = before
		return 0, err
	}

	return baseOf(n), nil
}

// assign returns the index of a name's range. If the name has none, it gets the next free one.
func (a *Allocator) assign(name string) (n int, isNew bool, err error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	if n, taken := a.taken[name]; taken {
		return n, false, nil
	}
	if len(a.taken) >= rangesMax {
		return 0, false, fmt.Errorf("all %d id ranges of this host are in use", rangesMax)
	}

	used := make(map[int]bool, len(a.taken))
	for _, n := range a.taken {
		used[n] = true
	}

	n = a.next
	for used[n] {
		n = (n + 1) % rangesMax
	}

	a.taken[name], a.next = n, (n+1)%rangesMax
	return n, true, nil
}

func baseOf(n int) uint32 { return idFirst + uint32(n)*IDCount }

// Return releases an instance's range. Its processes and files must be gone. Return does not wait for the disk, because a
// host must be able to stop its instances when that is slow. After a crash before the save, the next runnerd returns it again.
func (a *Allocator) Return(name string) {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	if _, taken := a.taken[name]; !taken {
		return
	}

	// One save covers all returns that precede it. After a reboot there is one for each instance, and Take waits for the saves.
	delete(a.taken, name)
	if a.isSaveDue {
		return
	}

	a.isSaveDue = true
	a.returns.Go(func() {
		a.saving.Lock()
		defer a.saving.Unlock()

		a.mutex.Lock()
		a.isSaveDue = false
		a.mutex.Unlock()
		_ = a.save() // on failure, the next save includes the change
	})
}

// Wait waits for the saves that Return has begun.
func (a *Allocator) Wait() { a.returns.Wait() }

// Names returns the names that have a range.
func (a *Allocator) Names() []string {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return slices.Collect(maps.Keys(a.taken))
}

func (a *Allocator) save() error {
	if err := record.Save(a.path, a.record()); err != nil {
		return fmt.Errorf("save the id ranges: %w", err)
	}
	return nil
}

func (a *Allocator) record() record.Record {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	r := record.Record{}
	r.SetUint("next", uint64(a.next))
	r["range"] = []string{}
	for name, n := range a.taken {
		r.Add("range", strconv.Itoa(n)+" "+name)
	}
	return r
}
