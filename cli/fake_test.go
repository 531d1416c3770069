package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// fakeDaemon serves the API on a real Unix socket, backed by a store with dots and compare-and-swap.
type fakeDaemon struct {
	left         []api.LeftInstance // returned by LEAVE
	listener     net.Listener
	dying        bool // see restart
	drained      bool // a drain was asked for
	t            *testing.T
	path         string
	runnerd      *fakeRunnerd
	mutex        sync.Mutex
	keys         map[string][]api.EntryValue
	sequence     uint64
	writes       int      // successful SET, DELETE and RESOLVE requests
	requests     []string // code and payload of everything but GET, LIST and HELLO
	status       api.Status
	trust        trust.View
	revocation   api.RevokeReply
	afterRelease func()        // called when a release has been recorded
	releases     []api.Release // newest first
	refuse       map[api.Code]refusal
	sealed       []string // environments that were stored
	// beforeWrite runs once before the next write, to simulate a concurrent operator.
	beforeWrite func()
	peers       api.CatchUp
	onCatchUp   func() // brings the changes of other cells
}

type refusal struct {
	number uint16
	text   string
}

const ownActor = "00000000000000a1"

func newFake(t *testing.T) *fakeDaemon {
	t.Helper()
	d := &fakeDaemon{t: t, path: filepath.Join(t.TempDir(), "colloid.sock"),
		keys: map[string][]api.EntryValue{}, refuse: map[api.Code]refusal{}}
	listener, err := net.Listen("unix", d.path)
	if err != nil {
		t.Fatal(err)
	}

	d.accept(listener)
	d.runnerd = newFakeRunnerd(t, filepath.Dir(d.path))
	return d
}

func (d *fakeDaemon) accept(listener net.Listener) {
	d.listener = listener
	d.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go d.serve(connection)
		}
	}()
}

// restart closes all connections after the next status request and resumes serving shortly afterwards.
func (d *fakeDaemon) restart() {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.dying = true
}

func (d *fakeDaemon) serve(connection net.Conn) {
	defer connection.Close()

	for {
		var header [api.FrameHeaderSize]byte
		if _, err := io.ReadFull(connection, header[:]); err != nil {
			return
		}

		payload := make([]byte, binary.BigEndian.Uint32(header[:])&0xffffff)
		if _, err := io.ReadFull(connection, payload); err != nil {
			return
		}

		d.mutex.Lock()
		if d.dying && api.Code(header[0]) == api.CodeStatus && d.drained {
			d.dying = false
			d.mutex.Unlock()
			d.listener.Close()

			time.AfterFunc(700*time.Millisecond, func() {
				d.mutex.Lock()
				defer d.mutex.Unlock()

				listener, err := net.Listen("unix", d.path)
				if err != nil {
					d.t.Error(err)
					return
				}

				d.status.Workloads = nil
				d.accept(listener)
			})

			return
		}

		status, reply := d.answer(api.Code(header[0]), payload)
		d.mutex.Unlock()
		writeFrame(connection, status, reply)
		if status == api.OK && len(reply) > 0 {
			writeFrame(connection, api.OK, nil)
		}
	}
}

func writeFrame(w io.Writer, status api.ReplyStatus, payload []byte) {
	frame := binary.BigEndian.AppendUint32(nil, uint32(status)<<24|uint32(len(payload)))
	w.Write(append(frame, payload...))
}

func (d *fakeDaemon) catchUp() (api.ReplyStatus, []byte) {
	if d.status.Cell.State == api.PhaseBooting {
		return api.Error, append(binary.BigEndian.AppendUint16(nil, api.ErrorAgain), "syncing"...)
	}
	if d.onCatchUp != nil {
		d.onCatchUp()
	}
	return document(d.peers)
}

func (d *fakeDaemon) answer(code api.Code, payload []byte) (api.ReplyStatus, []byte) {
	if r, ok := d.refuse[code]; ok {
		return api.Error, append(binary.BigEndian.AppendUint16(nil, r.number), r.text...)
	}

	switch code {
	case api.CodeEvents:
		return document([]api.Event{{Sequence: 1, Time: time.Now(), Workload: "api", Cell: ownActor, Text: "ready"}})
	case api.CodeValidate, api.CodeVIPs, api.CodeAwaitRunner:
		return api.OK, nil
	case api.CodeHello:
		return document(api.HelloReply{Protocol: 1, Cell: ownActor, Version: "test", State: d.status.Cell.State})
	case api.CodeCatchUp:
		return d.catchUp()
	case api.CodeWatch:
		return api.OK, binary.BigEndian.AppendUint64(nil, 1)
	case api.CodeGet:
		if len(d.keys[string(payload)]) == 0 {
			return api.NotFound, nil
		}
		return document(d.entries(string(payload)))
	case api.CodeList:
		return document(api.KeyList{Keys: d.list(string(payload))})
	case api.CodeSet, api.CodeDelete, api.CodeResolve:
		return d.write(code, payload)
	case api.CodeReleases, api.CodeRecordRelease, api.CodeKeepSecrets:
		return d.answerReleases(code, payload)
	case api.CodeEnvironment:
		r, err := api.ParseEnvironmentRequest(payload)
		if err != nil {
			d.t.Errorf("malformed environment request")
		}
		if r.Store {
			d.sealed = append(d.sealed, string(r.Plain))
		}

		digest := workload.EnvironmentDigest(digestKey(r.Key), client.NameOf(r.Key), r.Plain)
		return api.OK, digest[:]
	case api.CodeDigestKey:
		return api.OK, digestKey(string(payload))
	}

	d.requests = append(d.requests, fmt.Sprintf("%02x %q", code, payload))
	switch code {
	case api.CodeStatus:
		return document(d.status)
	case api.CodeTrust:
		return document(d.trust)
	case api.CodeRevoke:
		return document(d.revocation)
	case api.CodeWasmInvoke:
		return d.invoke(payload)
	case api.CodeConnect:
		return document(api.ConnectReply{Cluster: "00000000000000cc", Members: 3})
	case api.CodeAdmission:
		return document(api.AdmissionReply{Token: "kkkk"})
	case api.CodeExplain:
		return document(api.Explanation{Key: string(payload), State: "unsatisfied", Reason: "one cell lacks memory",
			Ranking: []api.RankedCell{{Cell: ownActor, Score: "f0", Placed: true, Reason: "placed"},
				{Cell: ownActor, Score: "e0", Reason: "denied\x1b[2J"}}})
	case api.CodeDrain:
		d.drained = true
	case api.CodeLeave:
		d.status.Cell.State = "gone"
		if len(d.left) > 0 {
			return document(api.LeaveReply{Left: d.left})
		}
	}

	return api.OK, nil
}

func digestKey(key string) []byte {
	sum := sha256.Sum256([]byte(client.NameOf(key)))
	return sum[:]
}

func document(value any) (api.ReplyStatus, []byte) {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return api.OK, text
}

func (d *fakeDaemon) list(prefix string) []string {
	var keys []string
	for key := range d.keys {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	slices.Reverse(keys) // the real daemon does not sort keys
	return keys
}

func (d *fakeDaemon) entries(key string) api.Entries {
	hash := fnv.New64a()
	for _, v := range d.keys[key] {
		fmt.Fprint(hash, client.DotOf(v))
	}
	return api.Entries{Key: key, Digest: fmt.Sprintf("%016x", hash.Sum64()), Entries: d.keys[key]}
}

func (d *fakeDaemon) write(code api.Code, payload []byte) (api.ReplyStatus, []byte) {
	if hook := d.beforeWrite; hook != nil {
		d.beforeWrite = nil
		hook()
	}

	request, err := api.ParseWriteRequest(payload)
	if err != nil {
		d.t.Errorf("malformed write request %q", payload)
	}

	held := d.entries(request.Key)
	seen, _ := strconv.ParseUint(held.Digest, 16, 64)
	if len(held.Entries) == 0 {
		seen = api.ExpectAbsent
	}
	if request.Expect != api.ExpectAny && request.Expect != seen {
		_, text := document(held)
		return api.Conflict, text
	}

	d.writes++
	d.keys[request.Key] = []api.EntryValue{d.value(ownActor, request.Value)}
	return api.OK, []byte("dot")
}

func (d *fakeDaemon) value(actor string, value []byte) api.EntryValue {
	d.sequence++
	return api.EntryValue{Actor: actor, Sequence: d.sequence, Value: value, Deleted: len(value) == 0}
}

// hold stores the given workload texts as concurrent values of the first one's key.
func (d *fakeDaemon) hold(texts ...string) string {
	d.t.Helper()
	key := ""
	for i, text := range texts {
		blocks, err := workload.Parse("test", []byte(text))
		if err != nil {
			d.t.Fatal(err)
		}
		if spec := blocks[0].Spec; spec.Runtime == workload.RuntimeOCI && spec.ImageDigest == [32]byte{} {
			spec.ImageDigest = d.runnerd.digest(spec.Image) // as apply would have pinned it
		}

		encoded, err := workload.Encode(blocks[0].Spec)
		if err != nil {
			d.t.Fatal(err)
		}

		key = blocks[0].Key()
		d.keys[key] = append(d.keys[key], d.value(fmt.Sprintf("%016x", 0xa1+i), encoded))
	}

	return key
}

// held decodes the one value of a key.
func (d *fakeDaemon) held(key string) *workload.Spec {
	d.t.Helper()
	if len(d.keys[key]) != 1 {
		d.t.Fatalf("%s has %d values", key, len(d.keys[key]))
	}

	spec, err := workload.Decode(d.keys[key][0].Value)
	if err != nil {
		d.t.Fatal(err)
	}

	return spec
}

// result is the outcome of one CLI invocation.
type result struct {
	exit           int
	output, errors string
}

func (d *fakeDaemon) run(input string, arguments ...string) result {
	return d.runWith(input, map[string]string{}, arguments...)
}

// runWith is like run, with additional environment variables.
func (d *fakeDaemon) runWith(input string, variables map[string]string, arguments ...string) result {
	d.synchronize()
	defer d.synchronize()
	variables["COLLOID_SOCKET"] = d.path
	return runCommand(input, variables, arguments...)
}

// synchronize orders the test's accesses between commands with the daemon's. The race detector cannot see that the
// socket does so too.
func (d *fakeDaemon) synchronize() {
	d.mutex.Lock()
	defer d.mutex.Unlock()
}

func runCommand(input string, variables map[string]string, arguments ...string) result {
	var output, errors bytes.Buffer
	code := Main(context.Background(), arguments, client.Environment{
		Input: strings.NewReader(input), Output: &output, Errors: &errors,
		Variable: func(name string) string { return variables[name] },
	})
	return result{code, output.String(), errors.String()}
}

func (r result) expect(t *testing.T, code int, output string) {
	t.Helper()
	if r.exit != code || r.output != output {
		t.Errorf("exit %d, output %q, errors %q\nwant exit %d, output %q", r.exit, r.output, r.errors, code, output)
	}
}

// expectError checks the exit status, and that standard error is well-formed and contains words.
func (r result) expectError(t *testing.T, code int, words ...string) {
	t.Helper()
	if r.exit != code {
		t.Errorf("exit %d, want %d; errors %q", r.exit, code, r.errors)
	}

	for _, word := range words {
		if !strings.Contains(r.errors, word) {
			t.Errorf("errors %q do not say %q", r.errors, word)
		}
	}
}
