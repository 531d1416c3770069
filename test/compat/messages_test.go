package compat_test

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/grant"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/test/compat"
	"colloid.net/volumed/blockd/replica"
)

// The tests of each package show that its decoder reverses its encoder, so equal bytes prove both directions.
func TestCompatibilityOfMessages(t *testing.T) {
	must := func(raw []byte, err error) []byte {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}

	// The fence protocol uses the host's byte order, which is the same on amd64 and arm64.
	fenced := func(message any) []byte { return must(binary.Append(nil, binary.LittleEndian, message)) }
	command := grant.Command{Arguments: []string{"sh", "-c"}, Environment: []string{"A=b"}, User: "app", Terminal: true}
	permit := grant.Grant{Workload: "spread.web", Expiry: time.Unix(1e9, 0), Nonce: [16]byte{1}, Command: command.Digest()}
	appendEntries := &raftpb.Message{Type: raftpb.MsgApp.Enum(), Term: new(uint64(2)), Index: new(uint64(3)),
		Entries: []*raftpb.Entry{{Index: new(uint64(4)), Data: []byte("batch")}}}
	reminder := &replica.Reminder{Index: 1, Term: 2, MembersIndex: 3, CurrentTerm: 4}

	rows := map[string]string{"api token": api.FormatToken([32]byte{1, 2, 31: 3})}
	for name, raw := range map[string][]byte{
		"api frame":        api.AppendFrame(nil, byte(api.CodeGet), []byte("spread.web")),
		"api reply":        api.AppendReply(nil, []byte("{}")),
		"api error":        api.AppendError(nil, api.ErrorBusy, "busy"),
		"api write":        api.WriteRequest{Expect: 1, Key: "spread.web", Value: []byte("spec")}.Append(nil),
		"api environment":  api.EnvironmentRequest{Store: true, Key: "spread.web", Base: [32]byte{1}, Plain: []byte("plain")}.Append(nil),
		"api stream open":  (&api.StreamOpen{Handle: 1, Kind: 2, Cell: 3, Name: "spread.web", Grant: []byte("grant")}).Append(nil),
		"api stream data":  api.AppendStreamData(nil, 1, []byte("data")),
		"api stream close": (&api.StreamClose{Handle: 1, Flag: 2, Errno: 3, Text: "text"}).Append(nil),

		"exec grant":  must(grant.Sign(permit, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize)))),
		"attach line": attach.Append(nil, attach.KindLine, (&attach.Line{UnixMilliseconds: 1, Partial: true, Text: []byte("text")}).Append(nil)),
		"attach exit": attach.Append(nil, attach.KindExit, (&attach.Exit{Code: 7, Reason: "reason"}).Append(nil)),

		// Shims keep running during an upgrade.
		"fence attach": fenced(fence.Attach{Group: [80]byte{'d', 'b'}, PID: 1, Token: 2}),
		"fence order":  fenced(fence.Order{Token: 1, Lease: 2, Freeze: 3, Kill: true}),
		"fence frozen": fenced(fence.Frozen{Until: 1}),

		"block raft":     must((&replica.Message{Acknowledged: 1, Raft: appendEntries}).Append(nil)),
		"block reminder": must((&replica.Message{Reminder: reminder}).Append(nil)),
		"block empty":    must((&replica.Message{Acknowledged: 1}).Append(nil)),
	} {
		rows[name] = hex.EncodeToString(raw)
	}

	// Cells that hash equal stores differently would never finish anti-entropy.
	store := crdt.New(crdt.Options{Self: 1, HashKey0: 2, HashKey1: 3})
	for i := range uint64(100) {
		store.Write(fmt.Append(nil, "kv.app.", i), []byte("value"), wire.Dot{Actor: 1, Sequence: i + 1})
	}

	rows["merkle root"] = fmt.Sprintf("%016x", store.Root())
	compat.Table(t, "messages", rows)
}
