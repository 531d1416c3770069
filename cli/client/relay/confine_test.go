package relay

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// deployCalls lists the calls that a deploy key may make, with a request that names a project. Every other code must be
// denied, so a new call is closed until it is added here and in confined.call.
var deployCalls = map[api.Code]func(project string) []byte{
	api.CodeHello: nil, api.CodeWatch: nil, api.CodeAccess: nil, api.CodeCatchUp: nil, api.CodeAwaitRunner: nil,
	api.CodeStatus: nil, api.CodeList: nil, api.CodeEvents: nil, api.CodeTrust: nil, api.CodeReleases: nil,

	api.CodeDigestKey: keyIn, api.CodeGet: keyIn, api.CodeExplain: keyIn,
	api.CodeSet: writeIn, api.CodeDelete: writeIn, api.CodeResolve: writeIn, api.CodeValidate: writeIn, api.CodeSignedWrite: writeIn,

	api.CodeAttendRestore: func(project string) []byte { return []byte(project) },
	api.CodeNotePull:      func(project string) []byte { return append([]byte{byte(api.PullUnanswered)}, keyIn(project)...) },
	api.CodeRestorePlan:   func(project string) []byte { return []byte(project + ".0000000000000001") },

	api.CodeStatement:         func(project string) []byte { return rangeOf(string(keyIn(project))).Encode() },
	api.CodeEnvironment:       func(project string) []byte { return api.EnvironmentRequest{Key: string(keyIn(project))}.Append(nil) },
	api.CodeKeepSecrets:       func(project string) []byte { return fmt.Appendf(nil, `{"key": %q}`, keyIn(project)) },
	api.CodeBackupEnvironment: func(project string) []byte { return append(make([]byte, 32), keyIn(project)...) },
	api.CodeRecordRelease: func(project string) []byte {
		return fmt.Appendf(nil, `{"project": "shop", "revisions": [{"key": %q}]}`, keyIn(project))
	},
	api.CodeVIPs: func(project string) []byte {
		return []byte(map[string]string{"shop": "192.0.2.1", "blog": "192.0.2.1 192.0.2.2"}[project])
	},
}

func keyIn(project string) []byte { return []byte("spread." + project + "-web") }

func rangeOf(key string) *trust.Statement {
	return trusttest.Sign(new(trust.Store), "ci", "", nil, trust.Range{First: key, Last: key}.Fill)
}

func writeIn(project string) []byte { return api.WriteRequest{Key: string(keyIn(project))}.Append(nil) }

// openCell is a cell with the projects shop and blog, which grants every request.
type openCell struct {
	mutex     sync.Mutex
	isRemoved bool // the roster lacks the deploy key
}

var shopKey = trust.Operator{
	Key: trusttest.Key("ci"), Role: trust.RoleDeploy, Prefixes: []string{"shop-"}, VIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
}

func (d *openCell) serve(socket net.Conn) { serveDocuments(socket, d.document) }

func serveDocuments(socket net.Conn, document func(api.Code) any) {
	defer socket.Close()
	for {
		code, _, err := api.ReadFrame(socket, api.RequestMax, nil)
		if err != nil {
			return
		}

		text, _ := json.Marshal(document(api.Code(code)))
		socket.Write(api.AppendReply(nil, text))
	}
}

func (d *openCell) document(code api.Code) any {
	d.mutex.Lock()
	defer d.mutex.Unlock()

	status := api.Status{Ingress: new(api.Ingress), ClusterNetwork: new(api.ClusterNetwork), Backups: []api.BackupHost{{Destination: "blog"}}}
	status.Cell.StateDirectory, status.Cells = "blog", []api.CellInfo{{}}
	status.VIPs = []api.VIPInfo{{Address: "192.0.2.1", Ports: []api.VIPPort{{Workload: "blog-web"}}}}
	view := trust.View{Heads: map[string][]*trust.Statement{}, History: map[string][]trust.Digest{}}
	var list api.KeyList
	var events []api.Event
	var releases []api.Release
	for _, name := range []string{"shop-web", "blog-web"} {
		key := "spread." + name
		alarm := api.Alarm{Workload: key, Affects: []string{"spread.shop-web", "spread.blog-web"}}
		status.Workloads = append(status.Workloads, api.WorkloadStatus{Key: key})
		status.Volumes = append(status.Volumes, api.VolumeStatus{Name: name + "-0"})
		status.Conflicts = append(status.Conflicts, api.ConflictInfo{Key: key})
		status.Alarms = append(status.Alarms, alarm)
		status.Ingress.Routes = append(status.Ingress.Routes, api.Route{Workload: name})
		status.ClusterNetwork.Services = append(status.ClusterNetwork.Services, api.ServiceInfo{Name: name})
		list.Keys = append(list.Keys, key, "rollout."+name+".past")
		events = append(events, api.Event{Workload: name}, api.Event{Alarm: &alarm})
		releases = append(releases, api.Release{Project: name})
		view.Heads[key], view.History[key] = []*trust.Statement{{Subject: key}}, nil
	}

	if !d.isRemoved {
		entry, _ := json.Marshal(shopKey)
		view.Heads["operator.ci"] = []*trust.Statement{{Value: entry}}
	}

	return map[api.Code]any{
		api.CodeStatus: status, api.CodeTrust: view, api.CodeList: list, api.CodeEvents: events, api.CodeReleases: releases,
	}[code]
}

func connectAsDeployKey(t *testing.T, d *openCell) *Client {
	dial := func() (net.Conn, error) {
		near, far := net.Pipe()
		go d.serve(far)
		return near, nil
	}

	return connect(t, &Server{
		Operator: trusttest.Key("ci"),
		FindAPI:  func() (api.Dialer, error) { return dial, nil },
		Runnerd: func(_ context.Context, q operator.Request, _ *os.File, each func(operator.Reply)) error {
			if q.Reference != "" {
				each(operator.Reply{Resolved: &operator.Resolved{Reference: q.Reference, Digest: mark, Loaded: true}})
			}
			return nil
		},
	})
}

func do(c *Client, code api.Code, payload []byte) ([]byte, error) {
	daemon, err := api.Dialer(c.DialAPI).Client()
	if err != nil {
		return nil, err
	}
	defer daemon.Close()

	return daemon.Do(code, payload)
}

func isDenied(err error) bool { return err != nil && err.Error() == errDenied.Error() }

func TestDeployKeyIsDeniedEveryUnlistedCall(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	for code := range 256 {
		if _, isListed := deployCalls[api.Code(code)]; isListed {
			continue
		}

		for _, payload := range [][]byte{nil, keyIn("shop"), writeIn("shop")} {
			if _, err := do(c, api.Code(code), payload); !isDenied(err) {
				t.Errorf("call %#x with %q: %v", code, payload, err)
			}
		}
	}
}

func TestDeployKeyCallsReachOnlyItsProject(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	for code, request := range deployCalls {
		var payload []byte
		if request != nil {
			payload = request("shop")
			if _, err := do(c, code, request("blog")); err == nil {
				t.Errorf("call %#x reaches another project", code)
			}
		}

		reply, err := do(c, code, payload)
		hidesOwn := string(reply) != "null" && !bytes.Contains(reply, []byte("shop-web"))
		if err != nil || hidesOwn || bytes.Contains(reply, []byte("blog")) {
			t.Errorf("call %#x: %s, %v", code, reply, err)
		}
	}

	for _, key := range []string{"cluster.door", "rollout.blog-web.past", "trust.0", "spread.shop", "kv.shop-web.x"} {
		if _, err := do(c, api.CodeGet, []byte(key)); err == nil {
			t.Errorf("it can read %s", key)
		}
	}
}

func TestDeployKeyOpensOnlyStreamsOfItsWorkloads(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	open := func(kind uint8, project string) []byte {
		return (&api.StreamOpen{Kind: kind, Name: string(keyIn(project))}).Append(nil)
	}

	for number := range 256 {
		for _, project := range []string{"shop", "blog"} {
			kind := uint8(number)
			_, err := do(c, api.CodeStreamOpen, open(kind, project))
			want := project == "shop" && (kind == api.StreamLogs || kind == api.StreamExec)
			if (err == nil) != want {
				t.Errorf("stream %d of %s: %v", kind, project, err)
			}
		}
	}

	// An open stream is no way around the checks.
	for code, payload := range map[api.Code][]byte{api.CodeStatus: {0}, api.CodeStreamOpen: open(api.StreamLogs, "blog")} {
		daemon, _ := api.Dialer(c.DialAPI).Client()
		daemon.Do(api.CodeStreamOpen, open(api.StreamLogs, "shop"))
		if _, err := daemon.Do(code, payload); err == nil {
			t.Errorf("call %#x passed behind a stream", code)
		}
	}
}

func TestDeployKeyUsesOnlyListedServices(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	for operation, want := range map[string]bool{
		operator.OperationCheck: true, operator.OperationLoad: true, operator.OperationMissing: true, operator.OperationResolve: true,
		operator.OperationList: false, operator.OperationPull: false, operator.OperationRemove: false, operator.OperationPrune: false,
		"new": false,
	} {
		err := c.Runnerd(t.Context(), operator.Request{Operation: operation}, nil, func(operator.Reply) {})
		if (err == nil) != want {
			t.Errorf("%s: %v", operation, err)
		}
	}

	for _, service := range []string{serviceRunnerd, "new"} {
		if _, _, err := c.open(request{Service: service}); !isDenied(err) {
			t.Errorf("%s: %v", service, err)
		}
	}
}

func TestRemovedOperatorLosesItsOpenLogin(t *testing.T) {
	testenv.Full(t)
	d := new(openCell)
	c := connectAsDeployKey(t, d)
	opened, err := c.DialAPI()
	if err != nil {
		t.Fatal(err)
	}

	d.mutex.Lock()
	d.isRemoved = true
	d.mutex.Unlock()

	if _, err := c.DialAPI(); err == nil {
		t.Error("it can still connect")
	}

	opened.SetDeadline(time.Now().Add(time.Minute))
	if _, err := opened.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("its connection: %v", err)
	}
}

func FuzzDeployKeyCall(f *testing.F) {
	for code := range deployCalls {
		f.Add(byte(code), writeIn("shop"))
	}

	f.Fuzz(func(t *testing.T, code byte, payload []byte) {
		near, far := net.Pipe()
		defer near.Close()
		go new(openCell).serve(far)

		daemon, _ := api.Dialer(func() (net.Conn, error) { return near, nil }).Client()
		c := &confined{Prefixes: []string{"shop-"}, daemon: daemon}
		reply, err := c.call(api.Code(code), payload)
		_, isListed := deployCalls[api.Code(code)]
		if bytes.Contains(reply, []byte("blog")) || (err == nil && !isListed) {
			t.Errorf("got %s", reply)
		}
	})
}

func TestUnlistedFieldsAreHiddenAtAnyDepth(t *testing.T) {
	type later struct{ Name string }
	document := map[string][]*later{"a": {{Name: "blog"}}}
	if text, _ := encodeShown(&document); bytes.Contains(text, []byte("blog")) {
		t.Errorf("a type that is not listed is shown: %s", text)
	}
}

// A field that is renamed would otherwise vanish from the replies.
func TestShownFieldsExist(t *testing.T) {
	found := map[string]reflect.Type{}
	var visit func(reflect.Type)
	visit = func(of reflect.Type) {
		switch of.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			visit(of.Elem())
		case reflect.Struct:
			if _, isListed := shownFields[of.String()]; isListed && found[of.String()] == nil {
				found[of.String()] = of
				for field := range of.Fields() {
					visit(field.Type)
				}
			}
		}
	}

	for _, reply := range []any{
		api.HelloReply{}, api.Status{}, api.KeyList{}, api.Entries{}, api.Event{}, api.Explanation{},
		api.Release{}, api.KeptSecrets{}, api.CatchUp{}, trust.View{},
	} {
		visit(reflect.TypeOf(reply))
	}

	for name, fields := range shownFields {
		for field := range strings.FieldsSeq(fields) {
			if found[name] == nil {
				t.Errorf("no reply has a %s", name)
			} else if _, exists := found[name].FieldByName(field); !exists {
				t.Errorf("%s has no field %s", name, field)
			}
		}
	}
}

// Commands decide by these fields when a deploy is complete. Without one, they would wait longer, or fail, for a deploy key.
func TestDeployKeySeesTheWholeStateOfItsWorkloads(t *testing.T) {
	namesOtherProjects := []string{"NoOtherHost"}

	for _, state := range []any{api.WorkloadStatus{}, api.InstanceInfo{}, api.Fetch{}, api.PushedImage{}, api.Release{}} {
		of := reflect.TypeOf(state)
		known := append(strings.Fields(shownFields[of.String()]), namesOtherProjects...)
		for field := range of.Fields() {
			if field.IsExported() && !slices.Contains(known, field.Name) {
				t.Errorf("%v.%s is hidden: list it in shownFields, unless it can name another project", of, field.Name)
			}
		}
	}
}

// countedConn is a connection to meshd that counts against the user's limit until it is closed.
type countedConn struct {
	net.Conn
	uncount func()
}

func (c countedConn) Close() error {
	c.uncount()
	return c.Conn.Close()
}

func TestDeployKeyLeavesConnectionsForAnAdmin(t *testing.T) {
	testenv.Full(t)
	var open, refused atomic.Int32
	dial := func() (net.Conn, error) {
		if open.Add(1) > api.UserClientsMax {
			refused.Add(1)
		}
		near, far := net.Pipe()
		go new(openCell).serve(far)
		return countedConn{near, sync.OnceFunc(func() { open.Add(-1) })}, nil
	}

	// Each login is a process of its own, and tries to hold as many connections as the user has.
	directory := t.TempDir()
	var attempts sync.WaitGroup
	var held atomic.Int32
	for range 2 {
		login := connect(t, &Server{
			Operator: trusttest.Key("ci"), LockDirectory: directory, FindAPI: func() (api.Dialer, error) { return dial, nil },
		})
		for range api.UserClientsMax {
			attempts.Go(func() {
				if _, err := login.DialAPI(); err == nil {
					held.Add(1)
				}
			})
		}
	}

	attempts.Wait()
	if refused.Load() > 0 || held.Load() == 0 {
		t.Errorf("the key has got %d connections, and exceeded the user's limit %d times", held.Load(), refused.Load())
	}
}

func TestDeployKeyOpensOnlyConfinedStreamsOfItsVolumes(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	for name, want := range map[string]bool{
		"own.shop-db-0": true, "list.shop-db-0": true, "copy.shop-db-0": true, "own.shop-db-0.shop-old-0": true,
		"volume": false, "read.shop-db-0": false, "own.blog-db-0": false, "list.blog-db-0": false, "copy.blog-db-0": false,
		"own.shop-db-0.blog-db-0": false, "own.shop-0": false, "own.": false,
	} {
		if _, err := do(c, api.CodeStreamOpen, (&api.StreamOpen{Kind: api.StreamVolume, Name: name}).Append(nil)); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDeployKeyReadsOnlyTheVolumesThatItMayCopy(t *testing.T) {
	c := &confined{Role: trust.RoleDeploy, Prefixes: []string{"pr-"}, Copies: []string{"shop"}}
	c.originals = c.originalsIn(&api.Status{
		Workloads: []api.WorkloadStatus{
			{Key: "stateful.shop-db", Project: "shop", VolumeGroup: "shop-db"},
			{Key: "stateful.shop-eu-db", Project: "shop-eu", VolumeGroup: "shop-eu-db"},
			{Key: "stateful.shop-files", Project: "shop", VolumeGroup: "shared"},
			{Key: "stateful.blog-files", Project: "blog", VolumeGroup: "shared"},
		},
		Volumes: []api.VolumeStatus{{Name: "shop-db-0"}, {Name: "shop-eu-db-0"}, {Name: "shared-0"}, {Name: "shop-old-0"}},
	})

	for name, want := range map[string]bool{
		"own.pr-db-0.shop-db-0": true, "copy.shop-db-0": true, "list.shop-db-0": false,
		"own.shop-db-0": false, "own.pr-db-0.shop-eu-db-0": false, "own.pr-db-0.shared-0": false, "list.shop-old-0": false,
	} {
		if got := c.allowsVolumeStream(name); got != want {
			t.Errorf("%s is allowed: %v", name, got)
		}
	}
}
