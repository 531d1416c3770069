package clitest

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"colloid.net/cli/client"
	"colloid.net/internal/dotdigest"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Hold stores workloads beside the values that their keys already have, as concurrent operators would. It returns the
// last one's key.
func (c *Cluster) Hold(texts ...string) (key string) {
	c.t.Helper()
	for _, text := range texts {
		var value []byte
		key, value = c.Encode(text)
		c.HoldValue(key, value)
	}
	return key
}

// HoldValue is like Hold for an encoded spec. An empty value is a deletion.
func (c *Cluster) HoldValue(key string, value []byte) {
	c.t.Helper()
	c.sequence++
	cell := trust.ID(0xa1 + len(c.Entries(key).Entries))
	if !c.isSigned() {
		c.Keys[key] = append(c.Keys[key], api.EntryValue{Actor: cell.String(), Sequence: c.sequence, Value: value, Deleted: len(value) == 0})
		return
	}

	concurrent := func(s *trust.Statement) { s.Cell, s.Stamp, s.Seen, s.Floor = cell, trust.ID(c.sequence), nil, 0 }
	if _, err := c.Store.Add(trusttest.Sign(c.Store, "admin", key, value, concurrent)); err != nil {
		c.t.Fatal(err)
	}
}

// Encode returns the key and the encoded spec of a workload, with its image pinned as apply would pin it.
func (c *Cluster) Encode(text string) (key string, value []byte) {
	c.t.Helper()
	blocks, err := workload.Parse("test", []byte(text))
	if err != nil {
		c.t.Fatal(err)
	}

	spec := blocks[0].Spec
	if spec.Runtime == workload.RuntimeOCI && spec.ImageDigest == [32]byte{} {
		spec.ImageDigest = c.Runnerd.Digest(spec.Image)
	}

	value, err = workload.Encode(spec)
	if err != nil {
		c.t.Fatal(err)
	}
	return blocks[0].Key(), value
}

// Set gives a key one value without a signature, as cells do with their own records.
func (c *Cluster) Set(key string, value []byte) {
	c.sequence++
	c.Keys[key] = []api.EntryValue{{Actor: LocalCell, Sequence: c.sequence, Value: value, Deleted: len(value) == 0}}
}

// Drop removes all values of a key, and leaves no tombstone.
func (c *Cluster) Drop(key string) {
	delete(c.Keys, key)
	delete(c.Store.Heads, key)
}

// Held decodes the one value of a key.
func (c *Cluster) Held(key string) *workload.Spec {
	c.t.Helper()
	values := c.Entries(key).Entries
	if len(values) != 1 {
		c.t.Fatalf("%s has %d values", key, len(values))
	}

	spec, err := workload.Decode(values[0].Value)
	if err != nil {
		c.t.Fatal(err)
	}
	return spec
}

// Entries returns the values of a key, as an honest host reports them.
func (c *Cluster) Entries(key string) api.Entries {
	var values []api.EntryValue
	for _, head := range c.Store.Heads[key] {
		values = append(values, api.EntryValue{Actor: head.Cell.String(), Sequence: uint64(head.Stamp), Value: head.Value, Deleted: len(head.Value) == 0})
	}
	if len(values) == 0 {
		values = slices.Clone(c.Keys[key])
	}

	var dots dotdigest.Set
	for i, value := range values {
		actor, _ := strconv.ParseUint(value.Actor, 16, 64)
		dots.Add(actor, value.Sequence)

		if spec := DecodeOnce(value.Value); spec != nil {
			environment := c.environment(spec.EnvironmentDigest)
			values[i].Sealed, values[i].Launch = environment.Names(), environment.Launch
		}
	}
	return api.Entries{Key: key, Digest: fmt.Sprintf("%016x", dots.Digest()), Entries: values}
}

// WorkloadKeys returns the sorted keys of the workloads that exist.
func (c *Cluster) WorkloadKeys() []string {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(c.Keys)), maps.Keys(c.Store.Heads))
	slices.Sort(keys)

	isLive := func(value api.EntryValue) bool { return !value.Deleted }
	return slices.DeleteFunc(slices.Compact(keys), func(key string) bool {
		statement := trust.Statement{Subject: key}
		return !statement.IsWorkload() || !slices.ContainsFunc(c.Entries(key).Entries, isLive)
	})
}

func (c *Cluster) list(prefix string) []string {
	keys := slices.DeleteFunc(c.WorkloadKeys(), func(key string) bool { return !strings.HasPrefix(key, prefix) })
	slices.Reverse(keys) // the real daemon does not sort keys
	return keys
}

func (c *Cluster) get(host, key string) ([]byte, error) {
	entries, err := reply(c, host, "get", c.Entries(key))
	if err != nil {
		return nil, err
	}
	if len(entries.Entries) == 0 {
		return nil, api.ErrNotFound
	}
	return json.Marshal(entries)
}

func (c *Cluster) refuseUnsigned(host string) error {
	if !c.isSigned() {
		return nil
	}
	return c.wantSignature(host, "check", "this cluster requires an operator's signature")
}

func (c *Cluster) writeUnsigned(host string, payload []byte) error {
	if err := c.refuseUnsigned(host); err != nil {
		return err
	}

	request, err := api.ParseWriteRequest(payload)
	if err != nil {
		return err
	}
	if err := c.compare(request); err != nil {
		return err
	}

	c.Writes++
	c.Set(request.Key, request.Value)
	return nil
}

// compare returns a conflict unless a key has the values that a write expects.
func (c *Cluster) compare(request api.WriteRequest) error {
	if hook := c.BeforeWrite; hook != nil {
		c.BeforeWrite = nil
		hook()
	}

	held := c.Entries(request.Key)
	isLive := func(value api.EntryValue) bool { return !value.Deleted }
	switch {
	case request.Expect == api.ExpectAny:
	case request.Expect == api.ExpectAbsent && !slices.ContainsFunc(held.Entries, isLive):
	case fmt.Sprintf("%016x", request.Expect) != held.Digest:
		return &api.ConflictError{Entries: held}
	}
	return nil
}

// DigestKey returns the key from which the digests of a workload's environments are derived.
func DigestKey(key string) []byte {
	sum := sha256.Sum256([]byte(client.NameOf(key)))
	return sum[:]
}

func (c *Cluster) view(host, prefix string) trust.View {
	view := trust.View{Store: *c.Store.Clone(), CellKey: CellKey(host), Keys: map[trust.ID]trust.Key{}}
	_ = view.Cell.UnmarshalText([]byte(CellID(host)))
	for _, name := range Hosts {
		key := CellKey(name)
		view.Keys[trust.ID(binary.BigEndian.Uint64(key[:]))] = key
	}

	maps.DeleteFunc(view.Heads, func(subject string, heads []*trust.Statement) bool {
		return !strings.HasPrefix(subject, prefix) && !heads[0].Governs()
	})
	maps.DeleteFunc(view.History, func(subject string, _ []trust.Digest) bool { return !strings.HasPrefix(subject, prefix) })
	return view
}

func (c *Cluster) write(host string, code api.Code, payload []byte) error {
	request := api.WriteRequest{Value: payload}
	if code == api.CodeSignedWrite {
		request, _ = api.ParseWriteRequest(payload)
	}

	s, err := trust.DecodeVerified(request.Value)
	if err != nil {
		return err
	}
	c.Signed = append(c.Signed, s)

	if _, err := reply(c, host, "write", struct{}{}); err != nil || (c.Drops && host == c.Liar) {
		return err
	}
	if code == api.CodeStatement {
		_, _ = c.Store.Add(s) // a cell also stores a statement that is not authorized yet
		return nil
	}

	if err := c.compare(request); err != nil {
		return err
	}
	if isNew, err := c.Store.Add(s); !isNew {
		return cmp.Or(err, errors.New("a newer signed revision has retired this one"))
	}

	c.Writes++
	return nil
}

func (c *Cluster) environment(digest [32]byte) *workload.Environment {
	environment, err := workload.DecodeEnvironment(c.Bodies[digest])
	if err != nil {
		return new(workload.Environment)
	}
	return environment
}

func (c *Cluster) keep(host, key string, environment *workload.Environment) [32]byte {
	plain, _ := workload.EncodeEnvironment(environment)
	digest := workload.EnvironmentDigest(DigestKey(key), client.NameOf(key), plain)
	if !c.Drops || host != c.Liar {
		c.Bodies[digest] = plain
	}
	return digest
}

func (c *Cluster) seal(host string, payload []byte) ([]byte, error) {
	request, _ := api.ParseEnvironmentRequest(payload)
	environment, err := workload.DecodeEnvironment(request.Plain)
	if err != nil {
		return nil, err
	}

	if request.Store {
		c.Sealed = append(c.Sealed, string(request.Plain))
	}

	base := c.environment(request.Base)
	environment.Variables = append(environment.Variables, base.Variables...)
	environment.Files = append(environment.Files, base.Files...)

	digest := c.keep(host, request.Key, environment)
	return reply(c, host, "environment", digest[:])
}

func (c *Cluster) keepSecrets(host string, payload []byte) ([]byte, error) {
	var request api.KeepSecrets
	_ = json.Unmarshal(payload, &request)

	old := c.environment(request.Old)
	kept := api.KeptSecrets{Digest: request.Old, Launch: old.Launch, Rotated: old.KeepSecrets(c.environment(request.Present))}
	kept.IsEdit = old.CheckEdit(c.environment(request.Old)) == nil
	if len(kept.Rotated) > 0 {
		kept.Digest = c.keep(host, request.Key, old)
	}
	return jsonReply(c, host, "keep secrets", kept)
}

var decoded sync.Map

// DecodeOnce returns a spec that the caller must not change. Each status needs all specs, and checking one is slow.
func DecodeOnce(value []byte) *workload.Spec {
	spec, found := decoded.Load(string(value))
	if !found {
		spec, _ = workload.Decode(value)
		decoded.Store(string(value), spec)
	}
	return spec.(*workload.Spec)
}
