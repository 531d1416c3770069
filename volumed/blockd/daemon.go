// Package blockd stores and replicates the block devices of synchronous volumes. It has no privileges.
//
// meshd tells blockd which replicas to keep, who their peers are and where a volume should be mounted. The replicas
// elect a leader and commit writes among themselves, so no write depends on meshd. mountd mounts the leader's device, and
// keeps the mount alive while blockd restarts. docs/design/sync-volumes.md describes the whole.
package blockd

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/background"
	"colloid.net/internal/diskbudget"
	"colloid.net/internal/helper"
	"colloid.net/internal/machineid"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/pressure"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/unixsock"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/witness"
	"colloid.net/volumed/holder"
)

// draftSuffix marks a file or replica that is not complete, and that the next start deletes.
const draftSuffix = ".draft"

// Daemon implements helper.Handler.
type Daemon struct {
	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup
	process *helper.Process
	key     ed25519.PrivateKey
	changed chan struct{}
	policy  atomic.Pointer[Policy]
	mountd  atomic.Pointer[mountdLink] // nil while mountd is not connected
	pulses  pulses
	// yieldEnd is the time until which background work waits; see yieldToSlowDisk.
	yieldEnd atomic.Int64
	roomMiB  atomic.Uint32 // roughly the disk's room, without evictable snapshots; 0 while meshd is not connected

	disk       hostDisk
	witnesses  *witness.Pool
	sessions   atomic.Int32 // that are open
	indexBytes atomic.Int64 // see undo.Config
	scratches  sync.Map     // the keys are the open *evictableScratch
	handedOver sync.Once

	mutex   sync.Mutex
	volumes map[string]*volume

	// The rest is guarded by process.Do.
	file        *policyfile.File[Policy]
	listener    net.Listener
	listenError error
	session     *helper.Session
	sent        map[string]*blockpb.Status
	sentHost    *blockpb.Host
	isStopping  bool // the host is shutting down
	isRelaying  bool // meshd says that another host needs this one as a relay
	lacksCPU    bool
}

// mountdLink is the connection from mountd, and its last report.
type mountdLink struct {
	conn   holder.Conn
	report holder.Report
}

// Open loads the replicas in the helper's directory and starts to replicate them.
func Open(p *helper.Process) (*Daemon, error) {
	d := &Daemon{process: p, changed: make(chan struct{}, 1), file: policyfile.Open(p.Policy, ParsePolicy),
		volumes: map[string]*volume{}}
	d.disk.directory = d.directoryOf("")
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.policy.Store(new(d.file.Policy()))
	d.witnesses = witness.OpenPool(filepath.Join(p.Directory, "witnesses"))
	d.witnesses.Configure(d.file.Policy().Witness)
	if err := d.load(); err != nil {
		d.Close()
		return nil, err
	}

	p.Release = d.linger
	p.Do(d.Tick)
	d.workers.Go(d.beat)
	d.workers.Go(func() { d.witnesses.Run(d.ctx, d.needsWitness) })
	d.workers.Go(func() { returnMemory(d.ctx) })
	d.workers.Go(func() {
		for {
			select {
			case <-d.changed:
				p.Do(d.flush)
			case <-d.ctx.Done():
				return
			}
		}
	})

	return d, nil
}

func (d *Daemon) directoryOf(group string) string {
	return filepath.Join(d.process.Directory, "groups", group)
}

func (d *Daemon) load() (err error) {
	if err := holder.PinMounts(); err != nil {
		return err
	}

	if err := machineid.SetAsideIfCopied(d.process.Directory, "key"); err != nil {
		return fmt.Errorf("check whether the state was copied from another host: %w", err)
	}
	d.key, err = loadKey(filepath.Join(d.process.Directory, "key"))
	if err != nil {
		return fmt.Errorf("load the key: %w", err)
	}
	if err := os.MkdirAll(d.directoryOf(""), 0o700); err != nil {
		return err
	}
	if err := safepath.SyncDirectory(d.process.Directory); err != nil {
		return err
	}

	entries, err := os.ReadDir(d.directoryOf(""))
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if name := entry.Name(); workload.ValidVolumeGroup(name) {
			d.add(name)
		} else if strings.HasSuffix(name, draftSuffix) {
			d.removeDraft(d.directoryOf(name))
		}
	}

	holders, err := holder.Listen(d.process.Directory)
	if err != nil {
		return fmt.Errorf("listen for mountd: %w", err)
	}

	context.AfterFunc(d.ctx, func() { holders.Close() })
	go accept(holders, func(conn net.Conn) {
		if unixsock.FromRootOrSelf(conn.(*net.UnixConn)) {
			go d.serveMountd(holder.Conn{UnixConn: conn.(*net.UnixConn)})
		} else {
			conn.Close()
		}
	})

	return nil
}

// removeDraft deletes a draft. If that fails, it goes on trying in the background.
func (d *Daemon) removeDraft(path string) {
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return
	}

	remove := func() error {
		// Until its name is durable, a power cut could turn the draft back into a replica.
		if err := safepath.SyncDirectory(filepath.Dir(path)); err != nil {
			return err
		}
		return os.RemoveAll(path)
	}
	if err := remove(); err != nil {
		ratelog.Warn("cannot delete the files of a replica yet", "path", path, "error", err)
		d.process.Cleanups.Go(path, remove)
	}
}

// loadKey returns the key with which this blockd authenticates itself to its peers.
func loadKey(path string) (ed25519.PrivateKey, error) {
	seed, err := os.ReadFile(path)
	if len(seed) != ed25519.SeedSize {
		if !errors.Is(err, os.ErrNotExist) {
			slog.Warn("replacing an unreadable key", "path", path, "bytes", len(seed), "error", err)
		}

		seed = make([]byte, ed25519.SeedSize)
		rand.Read(seed)
		err = safepath.WriteFile(path, seed, 0o600)
	}
	return ed25519.NewKeyFromSeed(seed), err
}

// accept passes connections to serve until the listener is closed.
func accept(listener net.Listener, serve func(net.Conn)) {
	for {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			serve(conn)
		case errors.Is(err, net.ErrClosed):
			return
		default:
			ratelog.Warn("cannot accept a connection", "error", err)
			time.Sleep(100 * time.Millisecond) // out of descriptors
		}
	}
}

// Close stops replicating. Mounts wait for the next blockd.
func (d *Daemon) Close() {
	d.handedOver.Do(d.handOver)
	d.cancel()
	d.workers.Wait()
}

// handOverTimeout is how long an exit waits for the other replicas to take over.
const handOverTimeout = 2 * time.Second

// handOver passes on the volumes that mountd has unmounted because the host is shutting down. Their
// workloads have exited, so waiting for failover_after would save nothing.
func (d *Daemon) handOver() {
	volumes := d.allVolumes()
	for start := time.Now(); time.Since(start) < handOverTimeout; time.Sleep(20 * time.Millisecond) {
		volumes = slices.DeleteFunc(volumes, (*volume).handOver)
		if len(volumes) == 0 {
			return
		}
	}
}

func (d *Daemon) add(group string) *volume {
	v := newVolume(d, group)
	d.mutex.Lock()
	d.volumes[group] = v
	d.mutex.Unlock()
	d.workers.Go(v.run)
	return v
}

func (d *Daemon) volume(group string) *volume {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.volumes[group]
}

func (d *Daemon) allVolumes() []*volume {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return slices.Collect(maps.Values(d.volumes))
}

// serveMountd handles a connection from mountd or one of its holders.
func (d *Daemon) serveMountd(conn holder.Conn) {
	defer conn.Close()

	var report holder.Report
	descriptors, err := conn.Receive(&report)
	if err != nil {
		slog.Debug("a connection from mountd has ended before its first report", "error", err)
		return
	}
	if len(descriptors) == 2 {
		d.serveHolder(conn, report, descriptors[0], descriptors[1])
		return
	}
	if len(descriptors) == 1 {
		d.serveSession(os.NewFile(uintptr(descriptors[0]), "session"), report.Group)
		return
	}

	var link *mountdLink
	for err == nil && report.Group == "" {
		unixsock.Close(descriptors)
		link = &mountdLink{conn, report}
		d.mountd.Store(link)
		signal(d.changed)

		report = holder.Report{} // the link keeps the previous one's directories
		descriptors, err = conn.Receive(&report)
	}

	d.mountd.CompareAndSwap(link, nil)
	signal(d.changed)
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Connected implements helper.Handler.
func (d *Daemon) Connected(s *helper.Session) {
	d.session = s
	d.sent = map[string]*blockpb.Status{}
	d.sentHost = nil
	d.flush()
}

// Disconnected implements helper.Handler.
func (d *Daemon) Disconnected(*helper.Session, error) {
	d.session = nil
	d.isRelaying = false
	d.roomMiB.Store(0)
}

// Tick implements helper.Handler.
func (d *Daemon) Tick() {
	d.file.Refresh()
	policy := d.file.Policy()
	policy.Delete = policy.Delete && d.file.Err() == nil
	d.policy.Store(&policy)
	d.witnesses.Configure(policy.Witness)
	d.lacksCPU = len(d.allVolumes()) > 0 && pressure.Read(pressure.CPU).IsSevere()
	d.flush()
}

// listen opens the TCP port, but only on a host that has or accepts replicas.
func (d *Daemon) listen() {
	needed := d.mountRefusal() == nil || len(d.allVolumes()) > 0
	port := d.policy.Load().Port
	if d.listener != nil && d.port() != port {
		d.listener.Close()
		d.listener = nil
	}
	if d.listener != nil || !needed {
		return
	}

	listener, err := net.Listen("tcp", fmt.Sprintf(":%d", port))
	d.listenError = err
	if err != nil {
		return
	}

	d.listener = listener
	context.AfterFunc(d.ctx, func() { listener.Close() })
	go d.acceptPeers(listener)
}

func (d *Daemon) port() uint16 {
	if d.listener == nil {
		return 0
	}
	return uint16(d.listener.Addr().(*net.TCPAddr).Port)
}

// Handle implements helper.Handler.
func (d *Daemon) Handle(s *helper.Session, command *blockpb.Command) error {
	if command.Relaying != nil {
		d.isRelaying = command.GetRelaying()
		return nil
	}

	want := command.GetDesired()
	tooLarge := len(want.GetPeers()) > 2*store.MembersMax || len(want.GetMembers()) > store.MembersMax
	badQuota := want.GetQuota() < 0 || want.GetQuota() > store.SizeMax
	if !workload.ValidVolumeGroup(want.GetGroup()) || tooLarge || badQuota {
		return errors.New("invalid command")
	}

	v := d.volume(want.Group)
	if v == nil {
		if want.Action != blockpb.Action_ACTION_CREATE && want.Action != blockpb.Action_ACTION_JOIN {
			return nil
		}
		if err := d.refusal(); err != nil {
			s.Audit("create volume "+want.Group, err)
			return nil
		}
		v = d.add(want.Group)
	}

	// The entry is queued first, because the volume waits for the audit log before it acts on the command.
	if previous := v.want.Load(); want.Action != previous.GetAction() && want.Action != blockpb.Action_ACTION_KEEP {
		var refusal error
		if want.Action == blockpb.Action_ACTION_DELETE {
			refusal = d.mayDelete()
		}
		s.Audit(fmt.Sprintf("volume %s: %v", want.Group, want.Action), refusal)
	}

	v.want.Store(want)
	signal(v.wake)
	return nil
}

func (d *Daemon) mountRefusal() error {
	link := d.mountd.Load()
	switch {
	case link == nil:
		return errors.New("mountd is not running; run `colloid cluster policy add mountd 'sync_volumes true'`")
	case link.report.Problem != "":
		return errors.New(link.report.Problem)
	}
	return nil
}

var errAtLimit = errors.New("too many volumes")

// refusal returns the reason why the host accepts no new replica.
func (d *Daemon) refusal() error {
	switch limit := d.policy.Load().Groups; {
	case d.mountRefusal() != nil:
		return d.mountRefusal()
	case d.file.Err() != nil:
		return errors.New("blockd's policy file or audit journal is unusable")
	case d.listenError != nil:
		return d.listenError
	case len(d.allVolumes()) >= limit:
		return fmt.Errorf("%w: the host policy allows %d synchronous volumes", errAtLimit, limit)
	}

	return d.process.Admit()
}

func (d *Daemon) mayDelete() error {
	if !d.policy.Load().Delete {
		return errors.New("the host policy does not allow deleting volumes")
	}
	return nil
}

// flush sends meshd everything that has changed.
func (d *Daemon) flush() {
	d.listen()
	if d.session == nil {
		return
	}

	for _, v := range d.allVolumes() {
		status := v.report()
		if status == nil && d.sentHost == nil {
			return // meshd must not take a replica that is still being opened for a missing one
		}
		if status == nil || proto.Equal(status, d.sent[v.group]) {
			continue
		}
		if !d.session.Send(&blockpb.Event{Body: &blockpb.Event_Status{Status: status}}) {
			return
		}

		d.sent[v.group] = status
	}

	host := &blockpb.Host{Software: version.String(), Key: d.key.Public().(ed25519.PublicKey), Port: uint32(d.port()),
		Refusal: describe(d.refusal()), AtLimit: errors.Is(d.refusal(), errAtLimit), PolicyError: describe(d.file.Err())}
	host.CleanupError = describe(d.process.Cleanups.Err(background.AlarmAfter))
	host.Stopping = d.isStopping
	host.CpuPressure = d.lacksCPU
	host.Witness = d.describeWitness()
	d.advertiseRoom(host)
	if link := d.mountd.Load(); link != nil {
		host.PolicyError = cmp.Or(host.PolicyError, strings.ToValidUTF8(link.report.PolicyError, "?"))
		if live := link.report.Directories; live != nil {
			host.Directories = &blockpb.Directories{Groups: live.Groups}
		}
	}
	if !proto.Equal(host, d.sentHost) {
		isSent := d.session.Send(&blockpb.Event{Body: &blockpb.Event_Host{Host: host}})
		if isSent {
			d.sentHost = host
		}
	}
}

// advertiseRoom adds the room of the disk to a report, or its deficit.
func (d *Daemon) advertiseRoom(host *blockpb.Host) {
	space, err := diskbudget.Measure(d.directoryOf(""))
	if err != nil { // the directory may not exist before the first replica
		space, err = diskbudget.Measure(d.process.Directory)
	}
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the host reports none", "error", err)
		return
	}

	room := d.disk.room(space)
	d.roomMiB.Store(diskbudget.Advertise(room, d.roomMiB.Load()))

	for _, v := range d.allVolumes() {
		room += v.evictable.Load()
	}
	host.RoomMib = new(diskbudget.Advertise(room, d.sentHost.GetRoomMib()))
	host.DeficitMib = diskbudget.Advertise(-room, d.sentHost.GetDeficitMib())
}

// forget drops a volume that has no replica any more, and tells meshd.
func (d *Daemon) forget(v *volume) {
	d.process.Do(func() {
		d.mutex.Lock()
		delete(d.volumes, v.group)
		d.mutex.Unlock()
		delete(d.sent, v.group)
		absent := &blockpb.Event{Body: &blockpb.Event_Status{Status: &blockpb.Status{Group: v.group, Absent: true}}}
		if d.session != nil {
			isSent := d.session.Send(absent)
			if !isSent {
				d.session.Close() // the next session starts with a complete list
			}
		}
	})

	if len(d.allVolumes()) == 0 {
		d.disk.removeReserve()
	}
	slog.Info("the replica is gone", "volume", v.group)
}

// describe returns an error as one bounded line of valid UTF-8, or "" for nil.
func describe(err error) string {
	return strings.ToValidUTF8(strings.ReplaceAll(holder.Describe(err), "\n", "; "), "?")
}
