package session

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/compat"
)

// With fixed keys and entropy, both sides must send and accept the very bytes that a release sent.
func TestCompatibilityOfTheHandshake(t *testing.T) {
	a, b := newTable(1, cluster), newTable(2, cluster)
	for i, table := range []*Table{a, b} {
		config := table.config
		random := rand.NewChaCha8([32]byte{byte(i)})
		config.Entropy = func(p []byte) { random.Read(p) }
		*table = *New(config)
	}

	initiation := a.initiation(start, b)
	_, response := b.Respond(start, source, a.key().ID(), bytes.Clone(initiation))
	rows := map[string]string{"initiation": hex.EncodeToString(initiation), "response": hex.EncodeToString(response)}
	if a.Finish(start, response) == nil {
		t.Fatal("the response was refused")
	}

	send := func(name string, from, to *Table) {
		datagram := from.datagram(to, "payload")
		rows[name] = hex.EncodeToString(datagram)
		if _, err := to.Open(start, datagram, wire.HeaderSize); err != nil || !bytes.Contains(datagram, []byte("payload")) {
			t.Fatalf("%s: %q, %v", name, datagram, err)
		}
	}

	send("first datagram", a, b)
	send("second datagram", a, b)
	send("reply", b, a)
	compat.Table(t, "handshake", rows)
}
