package runnerclient

import (
	"slices"

	"colloid.net/internal/trust"
	"colloid.net/ipc/runnerpb"
)

// statementsMax bounds the queue for an unresponsive runnerd. Beyond it, the whole trust store replaces the queue.
const statementsMax = 1 << 17

// SendStatement queues a statement for runnerd's own trust store. No instance starts until the queue is empty.
func (c *Client) SendStatement(s *trust.Statement) {
	if len(c.statements) >= statementsMax {
		c.resendStatements()
	} else if c.link.Connected() {
		c.statements = append(c.statements, s)
		c.sendStatements()
	}
}

func (c *Client) resendStatements() {
	if c.TrustStore != nil {
		trustStore, _ := c.TrustStore()

		// runnerd acts only on rosters and workloads, but its journal names the signers of the others too.
		c.statements = slices.DeleteFunc(trustStore.Statements(), func(s *trust.Statement) bool { return s.Subject == trust.SubjectBundle })
		c.sendStatements()
	}
}

func (c *Client) sendStatements() {
	for len(c.statements) > 0 &&
		c.Send(&runnerpb.Command{Body: &runnerpb.Command_Statement{Statement: c.statements[0].Encode()}}) {
		c.statements = c.statements[1:]
	}
}
