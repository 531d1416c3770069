package relay

import (
	"bytes"
	"encoding/json"
	"net"
	"reflect"
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// mark is in every name, digest and value of the other project.
const mark = "marked"

// marked returns a document in which every list and map has one row, and every string is the mark. A list that is added to a
// reply is therefore tested without a change here.
func marked[T any]() (document T) {
	fill(reflect.ValueOf(&document).Elem())
	return document
}

func fill(v reflect.Value) {
	if !v.CanSet() {
		return
	}

	switch v.Kind() {
	case reflect.String:
		v.SetString(mark)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		key, element := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key)
		fill(element)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, element)
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	}
}

// markedDocuments returns the replies of a cell that is full of the other project.
func markedDocuments() map[api.Code]any {
	const own, other = "spread.shop-web", "spread." + mark
	status := marked[api.Status]()
	status.Next = ""

	// These describe the hosts, which all projects share. Only the fields that are set here can name a project.
	status.Cell, status.SyncCells, status.SyncRoundTrips = api.CellSelf{StateDirectory: mark}, nil, nil
	status.SyncRefusals = nil
	status.Network = api.Status{}.Network
	status.Cells = []api.CellInfo{{}}
	status.Ingress.Edges = []api.Edge{{Problem: mark}}
	status.ClusterNetwork = &api.ClusterNetwork{Services: status.ClusterNetwork.Services}

	// These rows concern both projects.
	shared := api.AlarmCellDead.Warning("with a replica of "+mark, mark).Affecting(other, own)
	status.Alarms = append(status.Alarms, shared)
	status.Volumes = append(status.Volumes, api.VolumeStatus{Name: "shop-web-0", Workloads: []string{other, own}})
	status.VIPs = append(status.VIPs, api.VIPInfo{Address: "192.0.2.1", Ports: status.VIPs[0].Ports})
	status.Workloads = append(status.Workloads, api.WorkloadStatus{Key: own})

	view := marked[trust.View]()
	entry, _ := json.Marshal(trust.Operator{Role: trust.RoleDeploy, Prefixes: []string{mark}})
	view.Heads[trust.PrefixOperator+mark] = []*trust.Statement{{Value: entry}}

	return map[api.Code]any{
		api.CodeStatus: status, api.CodeTrust: view, api.CodeList: marked[api.KeyList](),
		api.CodeReleases: marked[[]api.Release](), api.CodeRestorePlan: marked[api.Release](),
		api.CodeEvents: append(marked[[]api.Event](), api.Event{Workload: mark, Text: shared.Text, Alarm: &shared}),
	}
}

func TestDeployKeySeesNoRowOfAnotherProject(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	go serveDocuments(far, func(code api.Code) any { return markedDocuments()[code] })

	daemon, _ := api.Dialer(func() (net.Conn, error) { return near, nil }).Client()
	c := &confined{Operator: shopKey, daemon: daemon}
	for code, request := range deployCalls {
		var payload []byte
		if request != nil {
			payload = request("shop")
		}

		if reply, err := c.call(code, payload); err != nil || bytes.Contains(reply, []byte(mark)) {
			t.Errorf("call %#x: %s, %v", code, reply, err)
		}
	}
}

func TestDeployKeyResolvesNoPushedImageOfAnotherProject(t *testing.T) {
	c := connectAsDeployKey(t, new(openCell))
	for _, test := range []struct {
		name, expected string
		isShown        bool
	}{
		{"localhost/shop-web:latest", "", true},
		{"localhost/shop:1", "", true},
		{"localhost/shopping:1", "", false},
		{"docker.io/library/shop-web:1", "", false},
		{"docker.io/library/web:1", mark, true},
	} {
		var isShown bool
		q := operator.Request{Operation: operator.OperationResolve, Reference: test.name, Blobs: []string{test.expected}}
		err := c.Runnerd(t.Context(), q, nil, func(r operator.Reply) { isShown = isShown || r.Resolved != nil })
		if isShown != test.isShown || (err == nil) != test.isShown {
			t.Errorf("%s is shown: %v, %v", test.name, isShown, err)
		}
	}
}
