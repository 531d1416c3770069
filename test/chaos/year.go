package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

// YearOptions configure Year. Interval and Output are required.
type YearOptions struct {
	Hosts    int            // 1, or 2 for two hosts and a witness; default 3
	Events   int            // how many to draw; 0 means one of each kind
	Kinds    []string       // the kinds to draw from; empty means all of YearKinds
	Packages string         // directory of the release to install; if empty, Options.Binaries are packaged
	Layout   cluster.Layout // of the cluster's hosts
	Interval time.Duration  // between two requests of a client
	Output   io.Writer      // receives the timeline and the table of downtime
}

// Year returns a scenario that lives with a cluster as its owner does. It sets up hosts with the README's commands,
// deploys a shop, and plays events that Options.Seed selects, while outside clients judge the result. It uses only the
// public CLI, and needs the program shop in Options.Binaries.
func Year(options YearOptions) (Scenario, error) {
	kinds, err := selectEvents(options.Kinds, options.Hosts)
	if err != nil {
		return Scenario{}, err
	}

	play := func(r *run) {
		y := &year{run: r, options: options, downtime: map[string][]map[string]judge.Outage{}}
		y.play(drawEvents(r.Seed, kinds, options.Events))
	}

	return Scenario{
		Name:      "year",
		Fault:     "Releases, maintenance and failures follow each other at random.",
		Invariant: "No write is lost, commands and status tell the truth, and the cluster recovers.",
		play:      play,
	}, nil
}

// year is the state of the scenario Year.
type year struct {
	*run
	options YearOptions
	judge   *judge.Judge
	clients clients

	machines *cluster.Hosts
	hosts    []*cluster.Host // those of the cluster
	vault    *cluster.Host   // stores the backups, and is the witness of two hosts

	random   *rand.Rand // of the current event
	label    string     // of the current event, in the table of downtime
	pending  hostFault  // strikes during the next command; or nil
	downtime map[string][]map[string]judge.Outage
	deployed shopVersion
	serial   int // the last number that a release, a secret or a package was given

	output sync.Mutex
}

func (y *year) play(events []drawnEvent) {
	y.judge = judge.New(func(_ judge.Promise, detail string) { y.note("VIOLATION: %s", detail) })
	y.judge.Needs(pages, "shop-web")
	y.judge.Needs(orders, "shop-web", "shop-db")
	y.judge.Needs(uploads, "shop-files")
	y.judge.Needs(articles, "shop-wiki")

	y.note("seed %d, %d events", y.Seed, len(events))
	y.setUp()

	// An event that cannot go on ends the scenario, but what the clients have seen until then still counts.
	defer y.conclude()

	y.startClients()
	y.awaitRecovery()
	y.judge.TakeOutages(time.Now())

	for i, e := range events {
		y.note("== event %d: %s", i+1, e.name)
		y.playEvent(e)
	}

	y.judge.Check(judge.Effective, y.poll(y.reportsAreRecent))
}

func (y *year) playEvent(e drawnEvent) {
	y.random = rand.New(rand.NewPCG(e.seed, 0))
	y.label = e.name
	defer func() { y.downtime[y.label] = append(y.downtime[y.label], y.judge.TakeOutages(time.Now())) }()

	takesAllHosts := len(y.hosts) == 1 && (e.name == "reboot" || e.name == "power-cut")
	if isPlanned, isSmooth := smoothEvents[e.name]; isSmooth && !takesAllHosts {
		stop := y.startVisitors(isPlanned)
		defer stop()
	}

	y.judge.BeginFault()
	e.play(y)
	y.judge.EndFault()

	y.awaitRecovery()
	y.result.Measurements["events"]++
}

// note adds a line to the timeline. Its time matches that of the hosts' journals.
func (y *year) note(format string, arguments ...any) {
	y.output.Lock()
	defer y.output.Unlock()

	text := strings.ReplaceAll(strings.TrimSpace(fmt.Sprintf(format, arguments...)), "\n", "\n             ")
	fmt.Fprintln(y.options.Output, time.Now().Format("15:04:05.0"), text)
}

// commandTimeout is longer than the CLI's own default timeouts.
const commandTimeout = 15 * time.Minute

// attempt runs a command on the laptop, as the operator, and returns an error unless it succeeds. The error ends with the
// command's last message.
func (y *year) attempt(command string) error {
	ctx, cancel := context.WithTimeout(y.ctx, commandTimeout)
	defer cancel()

	y.note("$ %s", command)
	result, err := y.machines.Shell(ctx, "exec 2>&1; "+command)
	y.Log("%s", result.Output)
	y.must(err)
	if result.Exit == 0 {
		return nil
	}

	lines := strings.Split(strings.TrimSpace(result.Output), "\n")
	y.note("exit status %d\n%s", result.Exit, strings.Join(lines[max(0, len(lines)-4):], "\n"))
	return fmt.Errorf("%s: exit status %d: %s", command, result.Exit, lastMessage(lines))
}

// lastMessage returns the last message in a command's output, with the indented lines that give its remedy.
func lastMessage(lines []string) string {
	first := len(lines) - 1
	for first > 0 && strings.HasPrefix(lines[first], " ") {
		first--
	}
	return strings.Join(lines[first:], "\n")
}

// operate runs a command that must succeed.
func (y *year) operate(command string) {
	y.accomplish(func() error { return y.attempt(command) })
}

// readStatus asks the first host that answers, and shows the answer to the judge. Unlike most methods, it may be called on
// any goroutine.
func (y *year) readStatus(ctx context.Context) (*api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()

	requested := time.Now()
	result, err := y.machines.Shell(ctx, "exec colloid status -o json")
	if err != nil {
		return nil, err
	}

	status := new(api.Status)
	if err := json.Unmarshal([]byte(result.Output), status); err != nil {
		return nil, fmt.Errorf("colloid status: exit status %d: %s", result.Exit, result.Errors)
	}

	if !y.clients.ignoreStatus.Load() {
		y.judge.Reported(status, requested)
	}

	return status, nil
}

func (y *year) currentStatus() (status *api.Status) {
	y.await(func() (err error) {
		status, err = y.readStatus(y.ctx)
		return err
	})
	return status
}

const (
	// steadyTime is for how long the cluster must be sound before the next event.
	steadyTime = 3 * time.Second
	// adviceDelay is for how long the operator lets the cluster try to recover by itself.
	adviceDelay = 90 * time.Second
)

// awaitRecovery waits for full protection and a working site, and then audits the data. The scenario ends if the cluster
// does not recover, because all later events would fail too.
func (y *year) awaitRecovery() {
	began := time.Now()
	wasSound := false
	followed := map[string]bool{}

	err := y.poll(func() error {
		status, err := y.readStatus(y.ctx)
		if err != nil {
			return err
		}

		failing := y.judge.Failing()
		err = errors.Join(judge.FullProtection(status, len(y.hosts), shopVolumes),
			expect(len(failing) == 0, "requests for %v fail", failing))
		if err == nil && wasSound {
			return nil
		}

		wasSound = err == nil
		if wasSound {
			y.sleep(steadyTime)
			return errors.New("the cluster does not stay sound")
		}

		y.Log("not yet recovered: %v", err)
		if time.Since(began) >= adviceDelay {
			y.followAdvice(status, followed)
		}
		return err
	})

	y.judge.Check(judge.Protected, err)
	y.must(err)
	y.audit()
}

// advicePattern matches a command in an alarm's hint, unless it has a placeholder in capitals.
var advicePattern = regexp.MustCompile("`(colloid [-a-z0-9 ./=@]+)`")

// followAdvice runs the first command that each alarm suggests, once.
func (y *year) followAdvice(status *api.Status, followed map[string]bool) {
	for _, alarm := range status.Alarms {
		match := advicePattern.FindStringSubmatch(alarm.Hint)
		if match == nil || followed[match[1]] {
			continue
		}

		followed[match[1]] = true
		y.note("following the advice: %s", alarm.Hint)
		_ = y.attempt(match[1]) // what counts is whether the cluster recovers, with its data
	}
}

// conclude prints the downtime and records the judge's verdicts.
func (y *year) conclude() {
	y.clients.stop()
	y.printDowntime()
	for _, promise := range judge.Promises {
		y.check(string(promise), y.judge.Verdict(promise))
	}
}

func (y *year) printDowntime() {
	y.printTable("Seconds of downtime for one event, as mean/worst", func(outages []judge.Outage) string {
		var total, worst time.Duration
		for _, o := range outages {
			total += o.Duration
			worst = max(worst, o.Duration)
		}
		return fmt.Sprintf("%.1f/%.1f", total.Seconds()/float64(len(outages)), worst.Seconds())
	})

	y.printTable("Failed requests in all events, and the longest wait", func(outages []judge.Outage) string {
		failed, longest := 0, time.Duration(0)
		for _, o := range outages {
			failed += o.Requests
			longest = max(longest, o.LongestWait)
		}

		y.result.Measurements["failed_requests"] += int64(failed)
		return fmt.Sprintf("%d, %.1f s", failed, longest.Seconds())
	})
}

// printTable has a row for each kind of event and a column for each service.
func (y *year) printTable(title string, summarize func([]judge.Outage) string) {
	y.output.Lock()
	defer y.output.Unlock()

	fmt.Fprintf(y.options.Output, "\n%s:\n\n", title)
	table := tabwriter.NewWriter(y.options.Output, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "EVENT\tCOUNT\t%s\n", strings.ToUpper(strings.Join(shopServices, "\t")))

	for _, label := range slices.Sorted(maps.Keys(y.downtime)) {
		fmt.Fprintf(table, "%s\t%d", label, len(y.downtime[label]))
		for _, service := range shopServices {
			var outages []judge.Outage
			for _, event := range y.downtime[label] {
				outages = append(outages, event[service])
			}
			fmt.Fprintf(table, "\t%s", summarize(outages))
		}
		fmt.Fprintln(table)
	}

	fmt.Fprintln(table)
	_ = table.Flush() // like the timeline, it is only for people to read
}
