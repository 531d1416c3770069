package workload

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"colloid.net/workload/syntax"
)

// Condition is the state that a dependency must reach.
type Condition uint8

// Conditions of depends_on.
const (
	ConditionStarted   Condition = iota // an instance runs
	ConditionHealthy                    // an instance passes its health check
	ConditionCompleted                  // every replica has exited with code 0
)

var conditionNames = []string{"started", "healthy", "completed"}

// String returns the word used in the configuration language.
func (c Condition) String() string { return nameOf(int(c), conditionNames...) }

// Dependency delays the start of a workload until another one reaches a condition.
type Dependency struct {
	Name      string // without the kind
	Condition Condition
}

// DependenciesMax limits the depends_on lines of a workload.
const DependenciesMax = 32

// NextRun returns the first scheduled time that is later than after. Both are Unix seconds, and schedules are in
// UTC. It returns 0 if the workload has no valid schedule or the schedule does not fire within five years.
func (s *Spec) NextRun(after int64) int64 {
	// Time zones depend on host files and @every on a start time, so cells could disagree about either.
	if strings.Contains(s.Schedule, "=") || strings.HasPrefix(s.Schedule, "@every") {
		return 0
	}
	schedule, err := cron.ParseStandard(s.Schedule)
	if err != nil {
		return 0
	}
	return max(0, schedule.Next(time.Unix(after, 0).UTC()).Unix())
}

// ClientDigest returns the value of Spec.Client for a secret token.
func ClientDigest(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:16])
}

func readSchedule(r *blockReader, s *syntax.Statement) {
	if r.spec.Schedule = strings.Join(texts(s.Arguments), " "); r.spec.Schedule == "" {
		r.expected(s.Arguments[0], "a cron expression")
	}
}

func readDependsOn(r *blockReader, s *syntax.Statement) {
	d := Dependency{Name: s.Arguments[0].Text}
	if len(s.Arguments) > 1 {
		d.Condition = Condition(r.choice(s.Arguments[1], conditionNames...))
	}
	r.place(s)
	r.spec.DependsOn = append(r.spec.DependsOn, d)
}

// AvoidMax limits the workloads that one workload avoids.
const AvoidMax = 16

func readAvoid(r *blockReader, s *syntax.Statement) { r.spec.Avoid = texts(s.Arguments) }

func (s *Spec) checkAvoid(l *problems) {
	if len(s.Avoid) > AvoidMax {
		l.need(false, "avoid", "%d workloads, expected at most %d", len(s.Avoid), AvoidMax)
		return
	}
	for i, name := range s.Avoid {
		l.need(ValidName(name), "avoid", "invalid name %q, expected a workload name without its kind", name)
		l.need(!slices.Contains(s.Avoid[:i], name), "avoid", "%q is given twice; remove one", name)
	}
}

func (s *Spec) checkScheduling(l *problems) {
	s.checkAvoid(l)
	l.need(!s.Job || s.Restart != RestartAlways, "restart", "a job runs to completion, expected never or on-failure")
	l.need(!s.Job || s.Stateful == (len(s.Volumes) > 0), "", "wrong stateful flag; it must be set if and only if the job "+
		"has volumes")
	if s.Client != "" {
		runsOnce := s.Job && s.Restart == RestartNever && s.Schedule == ""
		l.need(runsOnce && len(s.Client) == len(ClientDigest("")), "", "invalid client, expected a digest in a job that runs once")
	}
	if s.Schedule != "" {
		l.need(s.Job, "schedule", "only jobs can be scheduled, expected a job block")
		l.need(len(s.Schedule) <= 255 && validText(s.Schedule) && s.NextRun(0) != 0, "schedule",
			"%q is invalid or never fires, expected five cron fields in UTC such as \"30 2 * * *\", or @hourly, "+
				"@daily, @weekly, @monthly or @yearly", s.Schedule)
	}
	l.need(!s.EveryCell || s.Replicas == 1 && !s.Stateful && !s.Oversubscribe && !s.NoFailover, "replicas",
		"replicas all runs one stateless instance per cell; it cannot be combined with stateful, oversubscribe or no_failover")
	for i, d := range s.DependsOn[:min(len(s.DependsOn), DependenciesMax+1)] {
		switch {
		case i == DependenciesMax:
			l.add("depends_on", i, "%d dependencies, expected at most %d", len(s.DependsOn), DependenciesMax)
		case !ValidName(d.Name) || d.Condition > ConditionCompleted:
			l.add("depends_on", i, "invalid dependency %q, expected a workload name without its kind", d.Name)
		case slices.ContainsFunc(s.DependsOn[:i], func(o Dependency) bool { return o.Name == d.Name }):
			l.add("depends_on", i, "%s is given twice", d.Name)
		}
	}
}
