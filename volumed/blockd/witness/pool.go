package witness

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

const (
	// probeInterval is the time between two tests of a witness that works. Hosted buckets charge for each request.
	probeInterval = 2 * time.Minute
	// retryInterval is that time for a witness that fails.
	retryInterval = 5 * time.Second
	// formerLife is how long a witness that no ticket names any more is kept, so that its last tickets can be retired.
	formerLife = 5 * time.Minute
	// tombstoneLife is how long the object of a retired ticket stays. No claim is under way for that long.
	tombstoneLife = 24 * time.Hour
	// tombstonesMax bounds the list of those objects. Any others stay in the witness.
	tombstonesMax = 1 << 15
)

var errUnknown = errors.New("this host's policy does not name the volume's witness")

// Pool holds a host's witnesses: the one in its policy, and the former ones that some ticket still names. A change of policy thus
// never strands a ticket. It is safe for concurrent use.
type Pool struct {
	path      string
	newClient func(Config) *Client
	wake      chan struct{}

	mutex      sync.Mutex
	current    Config
	currentID  uint64
	problem    error // of the last probe of the current witness
	isSuspect  bool  // a request has failed since
	members    map[uint64]*member
	tombstones []tombstone // oldest first

	saved []byte // the content of the file; belongs to Run
}

type member struct {
	*Client
	needed time.Time // when the policy or a ticket last named it
}

// tombstone is the object of a retired ticket.
type tombstone struct {
	Witness, Number uint64
	Retired         time.Time
}

// poolFile is the content of a Pool's file.
type poolFile struct {
	Witnesses  []Config    `json:",omitempty"`
	Tombstones []tombstone `json:",omitempty"`
}

// OpenPool returns the pool that was saved in a file, which need not exist.
func OpenPool(path string) *Pool { return openPool(path, NewClient) }

func openPool(path string, newClient func(Config) *Client) *Pool {
	var file poolFile
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &file)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		slog.Warn("cannot read the former witnesses, so their tickets cannot be claimed", "error", err)
	}

	p := &Pool{path: path, newClient: newClient, wake: make(chan struct{}, 1), members: map[uint64]*member{}, tombstones: file.Tombstones}
	for _, config := range file.Witnesses {
		p.members[config.ID()] = &member{newClient(config), time.Now()}
	}

	p.saved = p.encode()
	return p
}

// Configure sets the witness for new tickets.
func (p *Pool) Configure(config Config) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if config == p.current {
		return
	}

	p.current = config
	p.currentID = config.ID()
	p.problem = nil
	if p.currentID != 0 {
		p.members[p.currentID] = &member{p.newClient(config), time.Now()}
	}
	p.suspect()
}

// suspect has the current witness probed now. The caller holds the mutex.
func (p *Pool) suspect() {
	p.isSuspect = true
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Status returns the witness in the policy, and the reason why it does not work, if any.
func (p *Pool) Status() (Config, error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.current, p.problem
}

// Current returns the ID of the witness for new tickets, or 0. It returns 0 while the witness fails, so that the owners get tickets
// of their own, and survive the loss of their spares.
func (p *Pool) Current() uint64 {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.problem != nil {
		return 0
	}
	return p.currentID
}

// client returns the client of a witness, or nil.
func (p *Pool) client(id uint64) *Client {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if m := p.members[id]; m != nil {
		return m.Client
	}
	return nil
}

// use sends requests to a witness, and has it probed if they fail.
func (p *Pool) use(id uint64, request func(*Client) error) error {
	client := p.client(id)
	if client == nil {
		return errUnknown
	}

	err := request(client)
	if err == nil || errors.Is(err, replica.ErrRefused) {
		return err
	}

	p.mutex.Lock()
	defer p.mutex.Unlock()

	if id == p.currentID && p.problem == nil {
		p.suspect()
	}
	return err
}

// Issue is like [Client.Issue], and chooses the number.
func (p *Pool) Issue(ctx context.Context, witness uint64) (number uint64, err error) {
	number = rand.Uint64() | 1<<63 // never probeNumber
	return number, p.use(witness, func(c *Client) error { return c.Issue(ctx, number) })
}

// Check is like [Client.Check].
func (p *Pool) Check(ctx context.Context, t store.Ticket) error {
	return p.use(t.Witness, func(c *Client) error { return c.Check(ctx, t.Number) })
}

// Claim is like [Client.Claim].
func (p *Pool) Claim(ctx context.Context, t store.Ticket, claimant uint64) error {
	return p.use(t.Witness, func(c *Client) error { return c.Claim(ctx, t.Number, claimant) })
}

// Retire is like [Client.Retire], and has the object deleted a day later. It succeeds if the witness has been forgotten.
func (p *Pool) Retire(ctx context.Context, t store.Ticket) error {
	err := p.use(t.Witness, func(c *Client) error { return c.Retire(ctx, t.Number) })
	if errors.Is(err, errUnknown) {
		return nil
	}

	p.mutex.Lock()
	defer p.mutex.Unlock()

	if err == nil && len(p.tombstones) < tombstonesMax {
		p.tombstones = append(p.tombstones, tombstone{t.Witness, t.Number, time.Now()})
	}
	return err
}

// Run looks after the pool until ctx ends. isNamed reports whether a replica on this host may need a ticket of a witness.
// It must not wait for a caller of the pool.
func (p *Pool) Run(ctx context.Context, isNamed func(witness uint64) bool) {
	defer p.save()

	for {
		p.forgetUnneeded(isNamed)
		p.save()

		delay := retryInterval
		if p.probe(ctx) == nil {
			delay = probeInterval
			p.deleteTombstones(ctx)
		}

		select {
		case <-time.After(delay):
		case <-p.wake:
		case <-ctx.Done():
			return
		}
	}
}

// probe finds out whether the current witness works. While nothing has failed, it only tests a condition, which stores nothing.
func (p *Pool) probe(ctx context.Context) error {
	p.mutex.Lock()
	m, wasWorking := p.members[p.currentID], p.problem == nil && !p.isSuspect
	p.isSuspect = false
	p.mutex.Unlock()

	if m == nil {
		return nil
	}
	if wasWorking {
		if err := m.checkRefusal(ctx, probeNumber, wrongTag); err == nil {
			return nil
		}
	}

	err := m.probe(ctx)

	p.mutex.Lock()
	defer p.mutex.Unlock()

	if m.config != p.current || ctx.Err() != nil {
		return err
	}
	if err != nil && p.problem == nil {
		slog.Warn("cannot use the witness", "url", m.config.URL, "error", err)
	}

	p.problem = err
	return err
}

func (p *Pool) forgetUnneeded(isNamed func(uint64) bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	for id, m := range p.members {
		if id == p.currentID || isNamed(id) {
			m.needed = time.Now()
		} else if time.Since(m.needed) > formerLife {
			delete(p.members, id)
		}
	}

	p.tombstones = slices.DeleteFunc(p.tombstones, func(t tombstone) bool { return p.members[t.Witness] == nil })
}

// deleteTombstones deletes the objects that are due, for as long as no probe is.
func (p *Pool) deleteTombstones(ctx context.Context) {
	p.mutex.Lock()
	pending := slices.Clone(p.tombstones)
	p.mutex.Unlock()

	deleted := 0
	for _, t := range pending {
		if time.Since(t.Retired) < tombstoneLife || len(p.wake) > 0 {
			break
		}

		if client := p.client(t.Witness); client != nil {
			if err := client.remove(ctx, t.Number); err != nil {
				ratelog.Warn("cannot delete an old ticket from the witness", "error", err)
				break
			}
		}
		deleted++
	}

	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.tombstones = p.tombstones[deleted:]
}

func (p *Pool) encode() []byte {
	p.mutex.Lock()
	file := poolFile{Tombstones: slices.Clone(p.tombstones)}
	for _, id := range slices.Sorted(maps.Keys(p.members)) {
		file.Witnesses = append(file.Witnesses, p.members[id].config)
	}
	p.mutex.Unlock()

	text, _ := json.Marshal(file) // always marshals
	return text
}

// save writes the file if it has changed. Without the file, a failover may have to wait, but no write is lost.
func (p *Pool) save() {
	text := p.encode()
	if bytes.Equal(text, p.saved) {
		return
	}

	if err := safepath.WriteFile(p.path, text, 0o600); err != nil {
		ratelog.Warn("cannot save the witnesses", "error", err)
		return
	}
	p.saved = text
}
