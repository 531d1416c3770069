package controld

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"time"

	"colloid.net/addons/controld/mirror"
	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// batchDelay is how long the leader collects reports for one commit.
const batchDelay = 200 * time.Millisecond

// details describes a request's specs for the ledger. It omits arguments, the environment and module URLs, which may
// contain credentials.
func details(request *protocol.Request) map[string]string {
	all := map[string]string{}
	for _, change := range request.Changes {
		if spec, err := workload.Decode(change.Value); err == nil {
			all[change.Key] = fmt.Sprintf("version %08x", spec.InstanceDigest()>>32)
			if !spec.EveryCell {
				all[change.Key] += fmt.Sprint(", replicas ", spec.Replicas)
			}
			if spec.Runtime == workload.RuntimeOCI {
				all[change.Key] += ", image " + spec.Image
			}
		}
	}

	return all
}

// chains returns the local copy of the ledger, which has only committed entries.
func (m *Member) chains() (cluster trust.ID, chains ledger.Chains) {
	if n := m.node(); n != nil {
		n.read(func(s *fsm.State) { chains = s.Ledger.Chains })
	}
	return m.roster().Cluster, chains
}

// startMirror copies the ledger to PostgreSQL in the background, unless url is empty.
func (m *Member) startMirror(ctx context.Context, url string) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	if url == "" {
		return stop
	}

	go mirror.Run(ctx, url, m.chains, func(err error) {
		text := ""
		if err != nil {
			text = fmt.Sprintf("%.200s", ledger.Printable(strings.Join(strings.Fields(err.Error()), " ")))
		}
		if previous := m.mirrorError.Swap(text); previous != text && text != "" && ctx.Err() == nil {
			m.log.Warn("cannot update the mirror", "error", err)
		}
	})

	return stop
}

// readLedger first records the statements that have just arrived, so that an operator sees a freeze at once.
func (m *Member) readLedger(n *node, f func(*fsm.State)) (*trust.Store, error) {
	roster, err := m.signingRoster(n)
	if err == nil {
		err = recordStatements(n, roster)
		n.read(f)
	}
	return roster, err
}

func (m *Member) entries(n *node, body []byte) (entries any, err error) {
	var query ledger.Query
	if json.Unmarshal(body, &query) != nil {
		return nil, protocol.Refuse("the query is malformed")
	}
	_, err = m.readLedger(n, func(s *fsm.State) { entries = s.Ledger.Select(query) })
	return entries, err
}

func (m *Member) export(n *node, _ []byte) (any, error) {
	var chains ledger.Chains
	var committed int64
	roster, err := m.readLedger(n, func(s *fsm.State) { chains, committed = s.Ledger.Chains, s.Time })
	if err != nil {
		return nil, err
	}
	return chains.Export(m.key, roster, committed)
}

// observe answers only after the commit, so a cell's outbox covers the loss of a leader.
func (m *Member) observe(n *node, body []byte) (sequence any, err error) {
	var report ledger.Report
	err = json.Unmarshal(body, &report)
	if err == nil {
		err = report.Verify(m.roster())
	}
	if err != nil {
		return nil, protocol.Refuse("%v", err)
	}

	err = n.batch.add(n, report)()
	n.read(func(s *fsm.State) { sequence = s.Ledger.Sequences[report.Cell()] })
	return sequence, err
}

// reportBatch holds the latest report of each cell until the next commit.
type reportBatch struct {
	mutex   sync.Mutex
	reports map[trust.ID]ledger.Report
	commit  func() error
}

// add returns a function that commits the batch, or waits while another caller does.
func (b *reportBatch) add(n *node, report ledger.Report) (commit func() error) {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.reports == nil {
		b.reports = map[trust.ID]ledger.Report{}
		b.commit = sync.OnceValue(func() error {
			time.Sleep(batchDelay)
			b.mutex.Lock()
			command := fsm.Command{Reports: b.reports}
			b.reports = nil
			b.mutex.Unlock()
			_, err := n.propose(command)
			return err
		})
	}

	b.reports[report.Cell()] = report
	return b.commit
}
