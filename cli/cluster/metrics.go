package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/internal/metrics"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

const (
	// usageTimeout is how long all cells together have to report their usage.
	usageTimeout = 5 * time.Second
	// usageStreamsMax is how many cells are asked at once.
	usageStreamsMax = 32
)

func printMetrics(a *client.App, s *client.Session) error {
	status, err := s.StatusWithMetrics()
	if err != nil {
		return err
	}
	return metrics.Write(a.Output, status, collectUsage(a, s, status))
}

// collectUsage returns what the instances on all reachable cells use. A cell that does not answer causes only a warning,
// because the other metrics matter most when something is wrong.
func collectUsage(a *client.App, s *client.Session, status *api.Status) (usage []attach.InstanceUsage) {
	var cells []int
	for n, c := range status.Cells {
		if c.State == api.MemberAlive && !c.Unreached && c.Instances > 0 {
			cells = append(cells, n)
		}
	}
	if len(cells) == 0 {
		return nil
	}

	streams, err := client.DialStreams(s)
	if err != nil {
		fmt.Fprintf(a.Errors, "warning: no usage data: %v\n", err)
		return nil
	}
	defer streams.Close()

	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout)
	defer cancel()
	context.AfterFunc(ctx, streams.Close) // ends the reads

	samples := make([]*attach.Usage, len(status.Cells))
	problems := make([]error, len(status.Cells))
	for batch := range slices.Chunk(cells, usageStreamsMax) {
		var readers sync.WaitGroup
		for _, n := range batch {
			readers.Go(func() {
				samples[n], problems[n] = readUsage(streams, status.Cells[n].ID)
				if problems[n] != nil && ctx.Err() != nil {
					problems[n] = errors.New("it did not answer in time")
				}
			})
		}
		readers.Wait()
	}

	for _, n := range cells {
		if problems[n] == nil {
			usage = append(usage, samples[n].Instances...)
			continue
		}

		host := output.Printable(cmp.Or(status.Cells[n].Hostname, status.Cells[n].ID))
		fmt.Fprintf(a.Errors, "warning: no usage data from %s: %s\n", host, client.DescribeStreamError(problems[n]))
	}

	return usage
}

// readUsage asks a cell for one sample.
func readUsage(streams *client.Multiplexer, cell string) (*attach.Usage, error) {
	id, err := strconv.ParseUint(cell, 16, 64)
	if err != nil {
		return nil, err
	}

	stream, err := streams.Open(api.StreamMetrics, id, client.UsageStreamName, nil, &attach.Request{})
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	for reader := attach.NewReader(stream); ; {
		kind, payload, err := client.Next(reader)
		if err != nil {
			return nil, err
		}
		if kind == attach.KindUsage {
			return attach.ParseUsage(payload)
		}
	}
}
