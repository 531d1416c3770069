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

	"colloid.net/runnerd/record"
)

// Instances use 4096 ID ranges above those of systemd-nspawn and a typical /etc/subuid. They stay below 2^31, because
// some software mishandles larger IDs.
const (
	idFirst   = 0x70000000
	rangesMax = 4096
)

// Allocator assigns each instance a unique range of IDCount UIDs and GIDs. Assignments are persisted before use.
// Released ranges are reused as late as possible, so leftover files do not soon belong to another instance. It is safe
// for concurrent use.
type Allocator struct {
	path  string
	mutex sync.Mutex
	next  int
	taken map[string]int // range index by instance name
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

// Take returns the first ID of an instance's range, assigning one if necessary.
func (a *Allocator) Take(name string) (uint32, error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	if n, taken := a.taken[name]; taken {
		return baseOf(n), nil
	}
	if len(a.taken) >= rangesMax {
		return 0, fmt.Errorf("all %d id ranges of this host are in use", rangesMax)
	}

	used := make(map[int]bool, len(a.taken))
	for _, n := range a.taken {
		used[n] = true
	}

	n := a.next
	for used[n] {
		n = (n + 1) % rangesMax
	}

	before := a.next
	a.taken[name], a.next = n, (n+1)%rangesMax
	if err := a.save(); err != nil {
		delete(a.taken, name)
		a.next = before
		return 0, err
	}

	return baseOf(n), nil
}

func baseOf(n int) uint32 { return idFirst + uint32(n)*IDCount }

// Return releases an instance's range. Its processes and files must be gone.
func (a *Allocator) Return(name string) error {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	n, taken := a.taken[name]
	if !taken {
		return nil
	}

	delete(a.taken, name)
	if err := a.save(); err != nil {
		a.taken[name] = n
		return err
	}

	return nil
}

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
	r := record.Record{}
	r.SetUint("next", uint64(a.next))
	r["range"] = []string{}
	for name, n := range a.taken {
		r.Add("range", strconv.Itoa(n)+" "+name)
	}
	return r
}
