package instances

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"github.com/spf13/cobra"
)

const (
	topInterval = 2 * time.Second
	// topFirst is the interval between the first two samples.
	topFirst = time.Second
	// topTimeout is how long the first picture waits for the samples of a slow cell.
	topTimeout = 5 * time.Second
	// topCells is the maximum number of cells queried for instance usage.
	topCells = 60
)

// TopCommand returns `colloid top`.
func TopCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var once bool
	command := &cobra.Command{
		Use:               "top [WORKLOAD]",
		ValidArgsFunction: a.CompleteFirst(client.WorkloadNames),
		Short:             "Show live resource usage of hosts and workloads",
		Long: `Shows CPU, memory, network traffic and restarts for each host and replica. Network traffic is available only for
replicas with their own network. On a terminal the display refreshes until interrupted. Otherwise, or with --once
or -o json, the command samples for one second and prints the result.`,
		Example:     "  colloid top\n  colloid top web --once",
		Args:        cobra.MaximumNArgs(1),
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			return (&top{app: a}).show(command.Context(), arguments, once, format)
		},
	}

	format.Register(command, topSnapshot{})
	command.Flags().BoolVar(&once, "once", false, "print one sample and exit")
	return command
}

// StatsCommand returns `colloid stats`.
func StatsCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var once bool
	command := &cobra.Command{
		Use:               "stats [SERVICE...]",
		ValidArgsFunction: a.CompleteKeys,
		Short:             "Show live resource usage of the project's containers",
		Long:              `Shows the same as "colloid top", for the Compose project in the working directory.`,
		Example:           "  colloid stats --no-stream",
		Args:              cobra.ArbitraryArgs,
		Annotations:       client.Properties{Immediate: true}.Annotations(),
		RunE: func(command *cobra.Command, services []string) error {
			return (&top{app: a, inProject: true}).show(command.Context(), services, once, format)
		},
	}

	format.Register(command, topSnapshot{})
	command.Flags().BoolVar(&once, "no-stream", false, "print one sample and exit")
	return a.InProject(command)
}

func (t *top) show(ctx context.Context, names []string, once bool, format client.OutputFormat) error {
	ctx, stop := t.app.Out.While(ctx)
	defer stop()

	live := output.IsTerminal(t.app.Output) && !once && format != client.FormatJSON
	t.app.Watches.Store(live)
	t.usage = map[uint64]*cellUsage{}
	t.sampled = make(chan struct{}, 1)

	return t.app.With(func(s *client.Session) (err error) {
		if len(names) > 0 || t.inProject {
			t.only, err = s.Select(names)
			if err != nil {
				return err
			}
		}
		return t.run(ctx, s, live, format)
	})
}

// top holds the state of the top command.
type top struct {
	app       *client.App
	inProject bool // without names, show the selected project and not the cluster
	streams   *client.Multiplexer
	only      []string      // keys of the workloads to show; nil shows all
	sampled   chan struct{} // signals a change of usage

	mutex sync.Mutex
	usage map[uint64]*cellUsage
}

// cellUsage holds the last two usage samples from a cell.
type cellUsage struct {
	stream      *client.Remote
	last, first *attach.Usage
	problem     string
}

// topSnapshot is the output of `top -o json`.
type topSnapshot struct {
	Cells     []topCell     `json:"cells"`
	Instances []topInstance `json:"instances"`
}

type topCell struct {
	Cell          string `json:"cell"`
	Hostname      string `json:"hostname,omitempty"`
	State         string `json:"state"`
	CPUPercent    *int   `json:"cpu_percent,omitempty"`
	MemoryPercent *int   `json:"memory_percent,omitempty"`
	Instances     int    `json:"instances"`
	Problem       string `json:"problem,omitempty"` // why instance usage is unavailable
}

type topInstance struct {
	Replica       string  `json:"replica"`
	Key           string  `json:"key"`
	Cell          string  `json:"cell"`
	Hostname      string  `json:"hostname,omitempty"`
	State         string  `json:"state"`
	Restarts      int     `json:"restarts"`
	CPUMillicores *int64  `json:"cpu_millicores,omitempty"`
	MemoryBytes   *uint64 `json:"memory_bytes,omitempty"`
	ReceiveRate   *int64  `json:"received_bytes_per_second,omitempty"`
	SendRate      *int64  `json:"sent_bytes_per_second,omitempty"`
}

func (t *top) run(ctx context.Context, s *client.Session, live bool, format client.OutputFormat) (err error) {
	t.streams, err = client.DialStreams(s)
	if err != nil {
		return err
	}
	defer t.streams.Close()

	status, err := s.Status()
	if err != nil {
		return err
	}

	s.Close() // long-running commands hold only one connection
	t.ask(status)
	t.awaitRates(ctx)

	if ctx.Err() != nil && !live {
		return ctx.Err() // nothing was shown
	}

	err = client.Poll(ctx, topInterval, func() (bool, error) {
		err := t.app.With(func(s *client.Session) (err error) {
			status, err = s.Status()
			return err
		})
		if err != nil {
			return false, err
		}

		t.ask(status)
		picture := t.picture(status)
		if format == client.FormatJSON {
			return true, t.app.PrintJSON(picture)
		}

		var text strings.Builder
		if err := picture.print(&text); err != nil {
			return false, err
		}
		if live {
			fmt.Fprint(t.app.Output, "\x1b[H\x1b[2J") // clear the screen
		}

		fmt.Fprint(t.app.Output, text.String())
		return !live, nil
	})
	if live && ctx.Err() != nil {
		return nil // an interrupt is the normal end
	}
	return err
}

// awaitRates waits up to topTimeout until each open stream has delivered the two samples that a rate needs.
func (t *top) awaitRates(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()

	for !t.hasRates() {
		select {
		case <-ctx.Done():
			return
		case <-t.sampled:
		}
	}
}

func (t *top) hasRates() bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	for _, u := range t.usage {
		if u.stream != nil && u.first == nil {
			return false
		}
	}

	return true
}

// ask opens a usage stream to each cell that lacks one.
func (t *top) ask(status *api.Status) {
	for n, c := range status.Cells {
		id, err := strconv.ParseUint(c.ID, 16, 64)
		if err != nil || n >= topCells {
			continue
		}

		reachable := c.State == api.MemberAlive && !c.Unreached
		if !reachable || c.Instances == 0 {
			continue
		}

		t.mutex.Lock()
		known := t.usage[id]
		if known == nil {
			known = &cellUsage{}
			t.usage[id] = known
		}

		open := known.stream != nil
		t.mutex.Unlock()
		if open {
			continue
		}

		request := &attach.Request{IntervalMilliseconds: uint32(topFirst.Milliseconds())}
		stream, err := t.streams.Open(api.StreamMetrics, id, client.UsageStreamName, nil, request)
		t.mutex.Lock()
		if err != nil {
			known.problem = client.DescribeStreamError(err)
		} else {
			known.stream = stream
			go t.read(known, stream)
		}

		t.mutex.Unlock()
	}
}

func (t *top) read(into *cellUsage, stream *client.Remote) {
	reader := attach.NewReader(stream)
	for {
		kind, payload, err := client.Next(reader)
		var usage *attach.Usage
		if err == nil && kind == attach.KindUsage {
			usage, err = attach.ParseUsage(payload)
		}

		t.mutex.Lock()
		switch {
		case err != nil:
			into.problem, into.stream, into.first, into.last = client.DescribeStreamError(err), nil, nil, nil
		case usage != nil:
			into.first, into.last, into.problem = into.last, usage, ""
		}

		t.mutex.Unlock()

		select {
		case t.sampled <- struct{}{}:
		default: // a signal is pending
		}

		if err != nil {
			stream.Close()
			return
		}
	}
}

// picture combines the status with the usage samples.
func (t *top) picture(status *api.Status) *topSnapshot {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	p := &topSnapshot{Cells: []topCell{}, Instances: []topInstance{}}
	for _, c := range status.Cells {
		id, _ := strconv.ParseUint(c.ID, 16, 64)
		row := topCell{
			Cell: c.ID, Hostname: c.Hostname, State: client.MemberStateOf(&c), CPUPercent: c.CPUPercent, MemoryPercent: c.MemoryPercent,
			Instances: c.Instances,
		}
		if u := t.usage[id]; u != nil {
			row.Problem = u.problem
		}

		p.Cells = append(p.Cells, row)
	}

	for _, w := range status.Workloads {
		if t.only != nil && !slices.Contains(t.only, w.Key) {
			continue
		}

		for _, r := range client.Replicas(status, w.Key) {
			info := r.Info
			row := topInstance{
				Replica: r.Name(), Key: w.Key, Cell: info.Cell, State: string(info.State), Restarts: info.Restarts,
			}

			old := true
			for _, c := range status.Cells {
				if c.ID == info.Cell {
					running := c.State == api.MemberAlive || c.State == api.MemberLeaving
					row.Hostname = c.Hostname
					old = !running || c.Unreached
				}
			}

			if u := t.usage[r.CellID()]; u != nil && !old {
				row.setUsage(&r, u)
			}

			p.Instances = append(p.Instances, row)
		}
	}

	slices.SortStableFunc(p.Instances, func(a, b topInstance) int { return int(b.millicores() - a.millicores()) })
	return p
}

func (i *topInstance) millicores() int64 {
	if i.CPUMillicores == nil {
		return -1
	}
	return *i.CPUMillicores
}

func findUsage(u *attach.Usage, r *client.Replica) *attach.InstanceUsage {
	if u == nil {
		return nil
	}

	for i := range u.Instances {
		one := &u.Instances[i]
		if one.Key == r.Key && int(one.Slot) == r.Info.Slot && one.Digest == r.Info.Digest {
			return one
		}
	}

	return nil
}

// setUsage fills in a replica's usage. Rates need two samples of the same process.
func (i *topInstance) setUsage(r *client.Replica, u *cellUsage) {
	now, before := findUsage(u.last, r), findUsage(u.first, r)
	if now == nil {
		return
	}

	i.MemoryBytes = now.MemoryBytes
	if before == nil || before.PID != now.PID {
		return
	}

	milliseconds := u.last.UnixMilliseconds - u.first.UnixMilliseconds
	rate := func(a, b *uint64, per int64) *int64 {
		increasing := a != nil && b != nil && *b >= *a
		if !increasing || milliseconds <= 0 {
			return nil
		}
		n := int64(*b-*a) * per / milliseconds
		return &n
	}

	i.CPUMillicores = rate(before.CPUMicroseconds, now.CPUMicroseconds, 1)
	i.ReceiveRate = rate(before.ReceivedBytes, now.ReceivedBytes, 1000)
	i.SendRate = rate(before.SentBytes, now.SentBytes, 1000)
}

func (p *topSnapshot) print(w io.Writer) error {
	percent := func(n *int) string {
		if n == nil {
			return "-"
		}
		return fmt.Sprintf("%d%%", *n)
	}

	t := output.NewTable(w, "CELL", "HOST", "STATE", "CPU", "MEMORY", "INSTANCES")
	for _, c := range p.Cells {
		t.Row(output.ShortID(c.Cell), output.OrDash(c.Hostname), c.State, percent(c.CPUPercent), percent(c.MemoryPercent), fmt.Sprint(c.Instances))
	}

	if err := t.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(w)
	t = output.NewTable(w, "REPLICA", "HOST", "STATE", "CPU", "MEMORY", "RECEIVED", "SENT", "RESTARTS")
	for _, i := range p.Instances {
		host := i.Hostname
		if host == "" {
			host = output.ShortID(i.Cell)
		}

		cpuText, memory := "-", "-"
		if i.CPUMillicores != nil {
			cpuText = fmt.Sprintf("%dm", *i.CPUMillicores)
		}
		if i.MemoryBytes != nil {
			memory = fmt.Sprintf("%.1f MiB", float64(*i.MemoryBytes)/(1<<20))
		}

		t.Row(i.Replica, host, i.State, cpuText, memory, perSecond(i.ReceiveRate), perSecond(i.SendRate), fmt.Sprint(i.Restarts))
	}

	if err := t.Flush(); err != nil {
		return err
	}

	for _, c := range p.Cells {
		if c.Problem != "" {
			fmt.Fprintf(w, "no usage data from %s: %s\n", output.OrDash(output.Printable(c.Hostname)), output.Printable(c.Problem))
		}
	}

	return nil
}

func perSecond(rate *int64) string {
	switch {
	case rate == nil:
		return "-"
	case *rate >= 10<<20:
		return fmt.Sprintf("%.1f MiB/s", float64(*rate)/(1<<20))
	case *rate >= 10<<10:
		return fmt.Sprintf("%.1f KiB/s", float64(*rate)/(1<<10))
	}

	return fmt.Sprintf("%d B/s", *rate)
}
