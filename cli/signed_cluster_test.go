package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/dotdigest"
	"colloid.net/internal/imagearchive"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/grant"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/volumepb"
)

// signedState is the state that all hosts of a signedCluster share.
type signedState struct {
	store    *trust.Store
	keys     map[string][]byte // those without signatures
	bodies   map[[32]byte][]byte
	releases []api.Release                // newest first
	states   map[string]api.WorkloadState // by key; the default is ok
	backup   []api.BackupDefinition
}

func (s signedState) clone() signedState {
	return signedState{s.store.Clone(), maps.Clone(s.keys), maps.Clone(s.bodies), slices.Clone(s.releases), maps.Clone(s.states), s.backup}
}

// signedCluster is a cluster that requires signatures, behind real relays. Its hosts share one state, and one may lie.
type signedCluster struct {
	mutex sync.Mutex
	signedState

	down []string // hosts that refuse logins
	liar string
	// lie changes a reply of the liar, which it gets as a pointer. count is the number of earlier replies of that kind.
	lie func(kind string, count int, reply any) error
	// drops makes the liar acknowledge writes without making them.
	drops bool

	operator trust.Key // see relay.Server
	// volumed, if set, answers requests about the data of volumes, and makes conversions visible in the status.
	volumed func(host string, q *volumepb.Request) []*volumepb.Summary
	pushed  string // the digest of the last image that was pushed

	applied            *clusterfile.File // the hosts' copy
	mayGetStuck        bool              // a lie may keep the command from finishing
	hasJoined          bool              // see newHost
	departed           string            // the host that has left
	signedBeforeLogins int               // the statements, without disablings, before a host last got new SSH logins

	// terminal, if set, gets both output streams, and commands run to their end.
	terminal io.Writer
	// adjust, if set, changes the status that every host reports.
	adjust func(*api.Status)

	counts      map[string]int
	stopWaiting func()             // interrupts the command
	signed      []*trust.Statement // all that any host has received
	acts        []string           // the other requests that authorize or remove something
}

// The first three cells have hosts that the operator logs in to. The fourth is alive too, and the fifth is dead.
var signedHosts = []string{"host1", "host2", "host3", "host4", "host5"}

const signedClusterID trust.ID = 0xcc

func cellKey(host string) trust.Key { return sha256.Sum256([]byte(host)) }

func cellID(host string) string { return cellKey(host).String()[:16] }

// run runs a command on the operator's machine.
func (c *signedCluster) run(variables map[string]string, input string, arguments ...string) result {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	waiting, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()

	// Provisioning waits minutes for a host that claims to be starting.
	if c.applied != nil && c.mayGetStuck {
		defer time.AfterFunc(2*time.Second, stopWaiting).Stop()
	}

	c.mutex.Lock()
	c.counts = map[string]int{}
	c.stopWaiting = stopWaiting
	c.mutex.Unlock()

	var output, errors sharedBuffer
	var out, diagnostics io.Writer = &output, &errors
	if c.terminal != nil {
		out, diagnostics = c.terminal, c.terminal
	}
	if arguments[0] == "port-forward" {
		out = &visitor{stopWaiting}
	}

	code := Main(waiting, arguments, client.Environment{
		Input: strings.NewReader(input), Output: out, Errors: diagnostics, Shell: c.shell,
		Variable: func(name string) string { return variables[name] },
		Relay:    func(d ssh.Destination) (io.ReadWriteCloser, error) { return c.logIn(ctx, d.Host) },
	})
	return result{code, output.String(), errors.String()}
}

func (c *signedCluster) isDown(host string) bool {
	return host == "host5" || slices.Contains(c.down, host)
}

func (c *signedCluster) logIn(ctx context.Context, host string) (io.ReadWriteCloser, error) {
	if c.isDown(host) {
		return nil, errors.New("no route to host")
	}

	dial := func() (net.Conn, error) {
		ours, theirs := net.Pipe()
		go c.serve(host, theirs)
		return ours, nil
	}
	server := &relay.Server{
		Operator: c.operator,
		FindAPI:  func() (api.Dialer, error) { return dial, nil },
		Runnerd: func(_ context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
			return c.runnerd(host, q, file, each)
		},
	}

	ours, theirs := net.Pipe()
	go func() { _ = server.Serve(ctx, theirs, theirs) }()
	return ours, nil
}

// reply returns a copy of a document as a host reports it.
func reply[T any](c *signedCluster, host, kind string, document T) (T, error) {
	if host != c.liar || c.lie == nil {
		return document, nil
	}

	var copied T
	text, _ := json.Marshal(document)
	_ = json.Unmarshal(text, &copied)

	c.counts[kind]++
	err := c.lie(kind, c.counts[kind]-1, &copied)
	return copied, err
}

func jsonReply[T any](c *signedCluster, host, kind string, document T) ([]byte, error) {
	document, err := reply(c, host, kind, document)
	text, _ := json.Marshal(document)
	return text, err
}

// wantSignature is a refusal whose text names the subject to sign.
func (c *signedCluster) wantSignature(host, kind, text string) error {
	text, err := reply(c, host, kind, text)
	return cmp.Or[error](err, &api.ReplyError{Errno: api.ErrorUnsigned, Text: text})
}

func (c *signedCluster) serve(host string, connection net.Conn) {
	defer connection.Close()

	for {
		code, payload, err := api.ReadFrame(connection, api.EnvironmentRequestMax, nil)
		if err != nil {
			return
		}
		if api.Code(code) == api.CodeStreamOpen && c.terminal != nil {
			c.serveVolumeStreams(host, connection)
			return
		}
		if api.Code(code) == api.CodeStreamOpen {
			c.serveStream(host, connection, payload)
			return
		}

		if api.Code(code) == api.CodeControlDial {
			c.serveMember(host, connection)
			return
		}

		c.mutex.Lock()
		text, err := c.answer(host, api.Code(code), payload)
		c.mutex.Unlock()

		frames := api.AppendReply(nil, text)
		if refusal, isRefusal := errors.AsType[*api.ReplyError](err); isRefusal {
			frames = api.AppendError(nil, refusal.Errno, refusal.Text)
		} else if errors.Is(err, api.ErrNotFound) {
			frames = api.AppendFrame(nil, byte(api.NotFound), nil)
		} else if _, isConflict := errors.AsType[*api.ConflictError](err); isConflict {
			frames = api.AppendFrame(nil, byte(api.Conflict), []byte("{}"))
		} else if err != nil {
			frames = api.AppendError(nil, api.ErrorInvalid, err.Error())
		}
		_, _ = connection.Write(frames)
	}
}

func (c *signedCluster) answer(host string, code api.Code, payload []byte) ([]byte, error) {
	switch code {
	case api.CodeHello:
		return jsonReply(c, host, "hello", api.HelloReply{Protocol: 1, Cell: cellID(host), State: api.PhaseActive})
	case api.CodeStatus:
		if isLaterPage := len(payload) > 1; isLaterPage {
			break
		}
		if c.volumed == nil && slices.ContainsFunc(c.signed, beginsLongWait) {
			return nil, errors.New("this cluster neither copies data nor elects a leader")
		}

		status := c.status(host)
		if c.adjust != nil {
			c.adjust(&status)
		}
		return jsonReply(c, host, "status", status)
	case api.CodeTrust:
		return jsonReply(c, host, "trust", c.view(host, string(payload)))
	case api.CodeGet:
		entries, err := reply(c, host, "get", c.entries(string(payload)))
		if len(entries.Entries) == 0 {
			return nil, cmp.Or(err, api.ErrNotFound)
		}
		text, _ := json.Marshal(entries)
		return text, err
	case api.CodeList:
		keys := slices.DeleteFunc(c.workloadKeys(), func(key string) bool { return !strings.HasPrefix(key, string(payload)) })
		return jsonReply(c, host, "list", api.KeyList{Keys: keys})
	case api.CodeValidate, api.CodeSet, api.CodeDelete, api.CodeResolve, api.CodeDrain, api.CodeLabel:
		return nil, c.wantSignature(host, "check", "this cluster requires an operator's signature")
	case api.CodeSignedWrite, api.CodeStatement:
		return nil, c.write(host, code, payload)
	case api.CodeExplain:
		return jsonReply(c, host, "explanation", api.Explanation{Ranking: []api.RankedCell{{Cell: cellID("host3"), Fits: true}}})
	case api.CodeDigestKey:
		return reply(c, host, "digest key", digestKey(string(payload)))
	case api.CodeEnvironment:
		return c.seal(host, payload)
	case api.CodeKeepSecrets:
		return c.keepSecrets(host, payload)
	case api.CodeReleases:
		return jsonReply(c, host, "releases", slices.DeleteFunc(slices.Clone(c.releases), func(r api.Release) bool {
			return r.Project != string(payload)
		}))
	case api.CodeRecordRelease:
		return c.recordRelease(host, payload)
	case api.CodeConnect:
		c.hasJoined = true
	case api.CodeForget:
		if fmt.Sprintf("%x", payload) != cellID("host5") {
			return nil, errors.New("the cell is alive")
		}
		if c.store.Heads[fmt.Sprintf("%s%x", trust.PrefixForget, payload)] == nil {
			return nil, c.wantSignature(host, "forget", "7")
		}
	case api.CodeVolume:
		return nil, c.removeVolume(host, payload)
	case api.CodeRevoke:
		return c.revoke(host, payload)
	}

	return []byte("{}"), nil
}

// beginsLongWait reports whether a statement begins a conversion, or changes the control plane.
func beginsLongWait(s *trust.Statement) bool {
	if s.Subject == trust.SubjectRoster {
		return len(s.Value) > 0
	}

	spec := decodeOnce(s.Value)
	return spec != nil && spec.Conversion != workload.ConversionNone
}

func (c *signedCluster) workloadKeys() []string {
	if c.store.Epoch == 0 && c.keys["spread.idle"] != nil {
		return []string{"spread.idle"}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.store.Heads)), func(key string) bool {
		head := c.store.Heads[key][0]
		return !head.IsWorkload() || len(head.Value) == 0
	})
}

func (c *signedCluster) status(host string) api.Status {
	status := api.Status{Cell: api.CellSelf{ID: cellID(host), Cluster: c.clusterOf(host).String(), State: api.PhaseActive}}
	status.SyncRoundTrips = map[string]map[string]int{}
	for _, name := range c.members(host) {
		cell := api.CellInfo{ID: cellID(name), Hostname: name, State: api.MemberAlive, Self: name == host, Arch: "amd64", Runtimes: []string{"oci"}}
		cell.Labels = c.labelsOf(name)
		cell.InPlacement = name == newHost
		if name == "host5" {
			cell.State = api.MemberDead
		}
		status.Cells = append(status.Cells, cell)
	}

	if len(status.Cells) == 1 {
		status.Backups = []api.BackupHost{{Cell: cellID(host), Destination: "/backups"}}
		if c.keys["spread.idle"] != nil {
			status.Workloads = []api.WorkloadStatus{{Key: "spread.idle"}}
		}
		return status
	}

	var replicas []api.VolumeReplica
	for _, name := range signedHosts[:3] {
		status.SyncCells = append(status.SyncCells, cellID(name))
		status.SyncRoundTrips[cellID(name)] = map[string]int{cellID("host1"): 1, cellID("host2"): 1, cellID("host3"): 1}
		status.Backups = append(status.Backups, api.BackupHost{Cell: cellID(name), Destination: "/backups"})
		replicas = append(replicas, api.VolumeReplica{Cell: cellID(name), Member: true, Reachable: true, Current: true})
	}

	volume := api.VolumeStatus{Name: "old-0", State: "ok", Owner: cellID("host2"), Serving: true, Factor: 3, Replicas: replicas}
	status.Volumes = append(status.Volumes, volume)

	for _, key := range c.workloadKeys() {
		spec := decodeOnce(c.store.Heads[key][0].Value)
		if spec.Client != "" {
			continue // so that `colloid run` gives up at once
		}

		w := api.WorkloadStatus{Key: key, Project: spec.Project, Replicas: int(spec.Replicas), State: cmp.Or(c.states[key], api.WorkloadOK)}
		w.Digest = fmt.Sprintf("%016x", spec.InstanceDigest())
		w.Good = w.State == api.WorkloadOK
		if w.State == api.WorkloadHeld {
			w.Desired = w.Digest
		}
		if spec.Replicas > 0 {
			w.Instances = []api.InstanceInfo{{Cell: cellID("host2"), State: api.InstanceReady, Digest: w.Digest, Placed: true}}
		}
		status.Workloads = append(status.Workloads, w)

		if len(spec.Volumes) > 0 {
			volume.Name = spec.VolumeGroup(key, 0)
			volume.Workloads = []string{key}
			addVolumes(&status, volume, spec)
		}
	}

	return status
}

var decoded sync.Map

// decodeOnce returns a spec that the caller must not change. Each status needs all specs, and checking one is slow.
func decodeOnce(value []byte) *workload.Spec {
	spec, found := decoded.Load(string(value))
	if !found {
		spec, _ = workload.Decode(value)
		decoded.Store(string(value), spec)
	}
	return spec.(*workload.Spec)
}

// addVolumes adds a workload's volume to a status, and the second one that a conversion has.
func addVolumes(status *api.Status, volume api.VolumeStatus, spec *workload.Spec) {
	if !spec.IsSync() {
		status.Volumes = append(status.Volumes, volume)
	}
	if spec.IsSync() || spec.Conversion == workload.ConversionCopying {
		volume.Replication = api.ReplicationSync
		status.Volumes = append(status.Volumes, volume)
	}
	if spec.Conversion == workload.ConversionNone {
		return
	}

	confirmed := map[string]string{}
	for _, host := range signedHosts {
		confirmed[cellID(host)] = spec.ConversionStep()
	}
	status.Conversions = map[string]map[string]string{strings.TrimSuffix(volume.Name, "-0"): confirmed}
}

// serveMember answers one request to a member of the control plane. The cell passes it on, and so can change the reply.
func (c *signedCluster) serveMember(host string, connection net.Conn) {
	_, _ = connection.Write(api.AppendReply(nil, nil))
	request, err := http.ReadRequest(bufio.NewReader(connection))
	if err != nil {
		return
	}
	body, _ := io.ReadAll(request.Body)

	c.mutex.Lock()
	text, err := c.answerAsMember(host, request.URL.Path, body)
	c.mutex.Unlock()

	status := http.StatusOK
	if err != nil {
		status = http.StatusBadRequest
	}
	fmt.Fprintf(connection, "HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s", status, len(text), text)
}

func (c *signedCluster) answerAsMember(host, path string, body []byte) ([]byte, error) {
	var signed protocol.Signed
	_ = json.Unmarshal(body, &signed)

	switch path {
	case protocol.PathMember:
		return jsonReply(c, host, "member", protocol.MemberStatus{Plane: c.store.Control().Plane, State: "leader", Index: 5})
	case protocol.PathPrepare, protocol.PathCommit:
		c.acts = append(c.acts, path+" "+volatileField.ReplaceAllString(string(signed.Body), ""))
	}
	return jsonReply(c, host, "update", protocol.Update{Index: 5})
}

var volatileField = regexp.MustCompile(`(?i)"(nonce|stamp)":"\w+"`)

func (c *signedCluster) view(host, prefix string) trust.View {
	return viewOf(c.store, host, prefix)
}

func viewOf(store *trust.Store, host, prefix string) trust.View {
	view := trust.View{Store: *store.Clone(), CellKey: cellKey(host), Keys: map[trust.ID]trust.Key{}}
	_ = view.Cell.UnmarshalText([]byte(cellID(host)))
	for _, name := range signedHosts {
		key := cellKey(name)
		view.Keys[trust.ID(binary.BigEndian.Uint64(key[:]))] = key
	}

	maps.DeleteFunc(view.Heads, func(subject string, heads []*trust.Statement) bool {
		return !strings.HasPrefix(subject, prefix) && !heads[0].Governs()
	})
	maps.DeleteFunc(view.History, func(subject string, _ []trust.Digest) bool { return !strings.HasPrefix(subject, prefix) })
	return view
}

func (c *signedCluster) entries(key string) api.Entries {
	entries := api.Entries{Key: key}
	if value := c.keys[key]; value != nil && c.store.Heads[key] == nil {
		entries.Entries = []api.EntryValue{{Actor: cellID("host2"), Sequence: 1, Value: value}}
	}

	var dots dotdigest.Set
	for _, head := range c.store.Heads[key] {
		value := api.EntryValue{Actor: head.Cell.String(), Sequence: uint64(head.Stamp), Value: head.Value, Deleted: len(head.Value) == 0}
		if spec, err := workload.Decode(head.Value); err == nil {
			environment := c.environment(spec.EnvironmentDigest)
			value.Sealed, value.Launch = environment.Names(), environment.Launch
		}

		entries.Entries = append(entries.Entries, value)
		dots.Add(uint64(head.Cell), uint64(head.Stamp))
	}

	entries.Digest = fmt.Sprintf("%016x", dots.Digest())
	return entries
}

func (c *signedCluster) write(host string, code api.Code, payload []byte) error {
	request := api.WriteRequest{Value: payload}
	if code == api.CodeSignedWrite {
		request, _ = api.ParseWriteRequest(payload)
	}

	s, err := trust.DecodeVerified(request.Value)
	if err != nil {
		return err
	}
	c.signed = append(c.signed, s)

	if _, err := reply(c, host, "write", struct{}{}); err != nil || (c.drops && host == c.liar) {
		return err
	}
	if code == api.CodeStatement {
		_, _ = c.store.Add(s) // a cell also stores a statement that is not authorized yet
		return nil
	}

	held := c.entries(s.Subject)
	if request.Expect > api.ExpectAbsent && held.Digest != fmt.Sprintf("%016x", request.Expect) {
		return new(api.ConflictError)
	}
	if isNew, err := c.store.Add(s); !isNew {
		return cmp.Or(err, errors.New("a newer signed revision has retired this one"))
	}
	return nil
}

func (c *signedCluster) environment(digest [32]byte) *workload.Environment {
	environment, err := workload.DecodeEnvironment(c.bodies[digest])
	if err != nil {
		return new(workload.Environment)
	}
	return environment
}

func (c *signedCluster) keep(host, key string, environment *workload.Environment) [32]byte {
	plain, _ := workload.EncodeEnvironment(environment)
	digest := workload.EnvironmentDigest(digestKey(key), client.NameOf(key), plain)
	if !c.drops || host != c.liar {
		c.bodies[digest] = plain
	}
	return digest
}

func (c *signedCluster) seal(host string, payload []byte) ([]byte, error) {
	request, _ := api.ParseEnvironmentRequest(payload)
	environment, err := workload.DecodeEnvironment(request.Plain)
	if err != nil {
		return nil, err
	}

	base := c.environment(request.Base)
	environment.Variables = append(environment.Variables, base.Variables...)
	environment.Files = append(environment.Files, base.Files...)

	digest := c.keep(host, request.Key, environment)
	return reply(c, host, "environment", digest[:])
}

func (c *signedCluster) keepSecrets(host string, payload []byte) ([]byte, error) {
	var request api.KeepSecrets
	_ = json.Unmarshal(payload, &request)

	old := c.environment(request.Old)
	kept := api.KeptSecrets{Digest: request.Old, Launch: old.Launch, Rotated: old.KeepSecrets(c.environment(request.Present))}
	if len(kept.Rotated) > 0 {
		kept.Digest = c.keep(host, request.Key, old)
	}
	return jsonReply(c, host, "keep secrets", kept)
}

func (c *signedCluster) recordRelease(host string, payload []byte) ([]byte, error) {
	var release api.Release
	_ = json.Unmarshal(payload, &release)
	if len(release.Revisions) == 0 || len(release.RestorePlan) > 0 {
		return nil, nil
	}

	if c.terminal == nil {
		c.stopWaiting() // all that follows is a wait for copies of images
	}
	release.Number = uint32(len(c.releases) + 1)
	release.Outcome = api.ReleaseGood
	c.releases = slices.Insert(c.releases, 0, release)
	return jsonReply(c, host, "record release", api.Release{Number: release.Number})
}

func (c *signedCluster) removeVolume(host string, payload []byte) error {
	var request api.VolumeRequest
	_ = json.Unmarshal(payload, &request)

	subject := "volume." + request.Name + ".rm.17"
	if request.Remove && c.store.Heads[subject] == nil {
		return c.wantSignature(host, "remove volume", subject)
	}
	return nil
}

func (c *signedCluster) revoke(host string, payload []byte) ([]byte, error) {
	var request api.RevokeRequest
	_ = json.Unmarshal(payload, &request)

	if !request.Preview {
		c.acts = append(c.acts, fmt.Sprint("revoke ", request.Cell, " and keep ", request.Keep))
		if err := c.write(host, api.CodeStatement, request.Authorization); err != nil {
			return nil, err
		}
	}

	// Unconfirmed only makes the command wait.
	document, err := reply(c, host, "revoke", api.RevokeReply{})
	document.Unconfirmed = nil
	text, _ := json.Marshal(document)
	return text, err
}

func (c *signedCluster) runnerd(host string, q operator.Request, file *os.File, each func(operator.Reply)) (err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	resolved := operator.Resolved{Reference: q.Reference, Architectures: []string{"amd64", "arm64"}, Volumes: []string{"/cache"}}
	resolved.Digest = fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(q.Reference)))
	resolved.Loaded = strings.HasPrefix(q.Reference, "localhost/")
	if q.LoadedOnly && c.pushed != "" {
		resolved.Digest = c.pushed
	}

	switch q.Operation {
	case operator.OperationResolve:
		resolved, err = reply(c, host, "resolve", resolved)
		each(operator.Reply{Resolved: &resolved})
	case operator.OperationMissing:
		each(operator.Reply{Missing: q.Blobs})
	case operator.OperationLoad:
		c.pushed = manifestIn(file)

		const name = "localhost/loaded:1"
		image := operator.Image{Digest: fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(name))), References: []string{name}}
		image, err = reply(c, host, "load", image)
		each(operator.Reply{Image: &image})
	}
	return err
}

// manifestIn returns the digest of the image in an OCI layout, or "".
func manifestIn(file *os.File) string {
	info, _ := file.Stat()
	var index struct{ Manifests []struct{ Digest string } }
	if files, err := imagearchive.Read(file, info.Size()); err == nil {
		_, _ = files.Document("index.json", &index)
	}

	if len(index.Manifests) == 0 {
		return ""
	}
	return index.Manifests[0].Digest
}

// serveStream answers the first request of a stream.
func (c *signedCluster) serveStream(host string, connection net.Conn, payload []byte) {
	open, _ := api.ParseStreamOpen(payload)
	request := new(volumepb.Request)
	for frame := []byte(nil); open.Kind == api.StreamVolume && len(frame) <= 4; {
		var err error
		if _, frame, err = api.ReadFrame(connection, api.RequestMax, nil); err != nil {
			return
		}
		_ = volumepb.NewConn(bytes.NewBuffer(frame[4:])).Receive(request)
	}

	go func() { _, _ = io.Copy(io.Discard, connection) }()

	c.mutex.Lock()
	data := c.streamReply(host, open, request)
	c.mutex.Unlock()

	end := api.StreamClose{Handle: open.Handle, Flag: api.StreamFin}
	frames := api.AppendStreamData(nil, open.Handle, data)
	_, _ = connection.Write(api.AppendFrame(frames, byte(api.CodeStreamClose), end.Append(nil)))
	time.Sleep(time.Millisecond) // the client may still be writing its request
}

// serveVolumeStreams answers the requests of any number of streams to volumed, until the client hangs up.
func (c *signedCluster) serveVolumeStreams(host string, connection net.Conn) {
	for {
		code, frame, err := api.ReadFrame(connection, api.RequestMax, nil)
		if err != nil {
			return
		}
		if api.Code(code) != api.CodeStreamData || len(frame) <= 4 {
			continue
		}

		request := new(volumepb.Request)
		_ = volumepb.NewConn(bytes.NewBuffer(frame[4:])).Receive(request)

		c.mutex.Lock()
		data := c.streamReply(host, api.StreamOpen{Kind: api.StreamVolume}, request)
		c.mutex.Unlock()
		_, _ = connection.Write(api.AppendStreamData(nil, binary.BigEndian.Uint32(frame), data))
	}
}

func (c *signedCluster) streamReply(host string, open api.StreamOpen, request *volumepb.Request) []byte {
	switch {
	case len(open.Grant) > 0:
		g, _ := grant.Parse(open.Grant)
		c.acts = append(c.acts, fmt.Sprintf("grant %s %x", g.Workload, g.Command))

	case open.Kind == api.StreamVolume:
		var data bytes.Buffer
		snapshots := []*volumepb.Summary{{Id: []byte{0xaa}, Used: true}, {Id: []byte{0xbb}, Used: true, Branch: true}}
		if c.volumed != nil {
			snapshots = c.volumed(host, request)
		}

		answer := &volumepb.Reply{Done: true, Snapshots: snapshots}
		if c.terminal != nil && len(snapshots) > 0 {
			answer.Result = snapshots[0]
		}
		_ = volumepb.NewConn(&data).Send(answer)
		return data.Bytes()

	case open.Kind == api.StreamBackup && open.Name == api.BackupList:
		backup := api.Backup{ID: "b1", Cluster: signedClusterID.String(), Time: time.Unix(1e9, 0).UTC(), Projects: []string{"saved"}}
		text, _ := jsonReply(c, host, "backups", []api.Backup{backup})
		return api.AppendReply(nil, text)

	case open.Kind == api.StreamBackup && open.Name == api.BackupDigest:
		definitions, _ := json.Marshal(c.backup)
		text, _ := jsonReply(c, host, "digest", fmt.Sprintf("%x", sha256.Sum256(definitions)))
		return api.AppendReply(nil, text)

	case open.Kind == api.StreamBackup:
		text, _ := jsonReply(c, host, "definitions", c.backup)
		return api.AppendReply(nil, text)
	}

	return nil
}
