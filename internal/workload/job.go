package workload

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // for hosts without zone files

	"github.com/robfig/cron/v3"

	"colloid.net/internal/lazy"
	"colloid.net/internal/workload/syntax"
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
	// Optional ends the wait also if the other workload has failed, is stopped or does not exist.
	Optional bool
	// Outdated is set if one `colloid apply` has changed both workloads. It is the digest of the dots of the dependency's
	// write that was replaced, which cannot meet the condition, or NoEarlierWrite. It is not part of the configuration text.
	Outdated uint64
}

// NoEarlierWrite is the Dependency.Outdated of a dependency that was created together with the change of its dependant.
const NoEarlierWrite = 1

// Words returns the arguments of the depends_on statement.
func (d Dependency) Words() []string {
	if d.Optional {
		return []string{d.Name, d.Condition.String(), "required=false"}
	}
	return []string{d.Name, d.Condition.String()}
}

// optionalFlag is added to the encoded condition of an optional dependency.
const optionalFlag = 0x80

// encodeDependencies writes a record with the condition and the name of each dependency.
func encodeDependencies(w *tlvWriter, kind byte, s *Spec) {
	for _, d := range s.DependsOn {
		condition := byte(d.Condition)
		if d.Optional {
			condition |= optionalFlag
		}
		w.put(kind, append([]byte{condition}, d.Name...))
	}
}

func decodeDependency(r *reader, s *Spec) {
	condition := r.byte()
	s.DependsOn = append(s.DependsOn, Dependency{
		Name: r.remainder(), Condition: Condition(condition &^ optionalFlag), Optional: condition&optionalFlag != 0,
	})
}

// encodeOutdatedWrites writes a record with the index and the value of each Dependency.Outdated that is set.
func encodeOutdatedWrites(w *tlvWriter, kind byte, s *Spec) {
	for i, d := range s.DependsOn {
		w.putIf(d.Outdated != 0, kind, numbers(uint64(i), d.Outdated)...)
	}
}

func decodeOutdatedWrite(r *reader, s *Spec) {
	if i := r.uvarint(); i < uint64(len(s.DependsOn)) {
		s.DependsOn[i].Outdated = r.uvarint()
	}
}

// DependenciesMax limits the depends_on lines of a workload.
const DependenciesMax = 128

// TimeoutSecondsMax limits Spec.TimeoutSeconds to 30 days.
const TimeoutSecondsMax = 30 * 24 * 3600

// ExitTimedOut is the exit code of a job that has exceeded its timeout. It is the one that timeout(1) uses.
const ExitTimedOut = 124

// everyHour is the set of hours of a schedule that runs in each of them.
const everyHour = 1<<24 - 1

// NextRun returns the first scheduled time that is later than after. Both are Unix seconds. It returns 0 if the
// workload has no valid schedule or time zone, or the schedule does not fire within five years.
//
// When daylight saving time begins or ends, a job with fixed hours runs once, as in Vixie cron: a time that does not
// exist is not skipped, and one that occurs twice is not repeated.
func (s *Spec) NextRun(after int64) int64 {
	// The zone has a key of its own, and @every depends on a start time, about which cells could disagree.
	if strings.Contains(s.Schedule, "=") || strings.HasPrefix(s.Schedule, "@every") {
		return 0
	}

	schedule, err := cron.ParseStandard(s.Schedule)
	zone := s.location()
	if err != nil || zone == nil {
		return 0
	}

	local := time.Unix(after, 0).In(zone)
	if fields, ok := schedule.(*cron.SpecSchedule); ok && fields.Hour&everyHour == everyHour {
		return max(0, schedule.Next(local).Unix())
	}

	// UTC stands for a clock face on which every time occurs once.
	for face := schedule.Next(sameFace(local, time.UTC)); !face.IsZero(); face = schedule.Next(face) {
		if next := sameFace(face, zone).Unix(); next > after {
			return next
		}
	}

	return 0
}

// sameFace returns a moment at which a clock in zone shows the date and time of t.
func sameFace(t time.Time, zone *time.Location) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, zone)
}

// locations caches time zones by name, because loading one reads a file.
var locations sync.Map

// location returns the time zone of the schedule, or nil if it is unknown. "Local" would differ between cells.
func (s *Spec) location() *time.Location {
	if cached, ok := locations.Load(s.TimeZone); ok {
		return cached.(*time.Location)
	}
	if !zoneName().MatchString(s.TimeZone) || s.TimeZone == "Local" {
		return nil
	}

	zone, err := time.LoadLocation(s.TimeZone)
	if err != nil {
		return nil
	}

	locations.Store(s.TimeZone, zone)
	return zone
}

// zoneName matches the empty string and the names in the tz database, but no other path to its files.
var zoneName = lazy.Regexp(`^([A-Z][\w+-]{0,31}(/[A-Z][\w+-]{0,31}){0,2})?$`)

// ClientDigest returns the value of Spec.Client for a secret token.
func ClientDigest(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:16])
}

func readSchedule(r *blockReader, s *syntax.Statement) {
	r.spec.Schedule = strings.Join(texts(s.Arguments), " ")
	if r.spec.Schedule == "" {
		r.expected(s.Arguments[0], "a cron expression")
	}
}

func readTimeZone(r *blockReader, s *syntax.Statement) {
	r.spec.TimeZone = s.Arguments[0].Text
	if r.spec.TimeZone == "" {
		r.expected(s.Arguments[0], "a time zone such as Europe/Berlin")
	}
}

func readTimeout(r *blockReader, s *syntax.Statement) {
	r.spec.TimeoutSeconds = r.seconds(s.Arguments[0], 1, TimeoutSecondsMax)
}

const dependsOnUsage = "NAME [started|healthy|completed] [required=true|false]"

func readDependsOn(r *blockReader, s *syntax.Statement) {
	d, rest := Dependency{Name: s.Arguments[0].Text}, s.Arguments[1:]
	if len(rest) > 0 && !strings.Contains(rest[0].Text, "=") {
		d.Condition = Condition(r.choice(rest[0], conditionNames...))
		rest = rest[1:]
	}

	r.options(rest, dependsOnUsage, func(name string, value syntax.Word) bool {
		if name != "required" {
			return false
		}
		d.Optional = !r.boolean(value)
		return true
	})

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
	if s.FilesOf != "" {
		_, name, isKey := SplitKey(s.FilesOf)
		isOneOffContainer := s.Client != "" && s.Runtime == RuntimeOCI
		l.need(isKey && ValidName(name) && isOneOffContainer, "", "invalid owner of files, expected a workload's key in a one-off container")
	}

	l.need(s.TimeoutSeconds == 0 || s.Job, "timeout", "only jobs have a time limit, expected a job block")
	l.need(s.TimeoutSeconds <= TimeoutSecondsMax, "timeout", "%d s, expected at most 30 days", s.TimeoutSeconds)
	l.need(s.TimeZone == "" || s.Schedule != "", "time_zone", "it applies only to a schedule; add one, or remove the key")
	l.need(s.location() != nil, "time_zone", "unknown zone %q, expected a name such as Europe/Berlin", s.TimeZone)
	if s.Schedule != "" && s.location() != nil {
		l.need(s.Job, "schedule", "only jobs can be scheduled, expected a job block")
		l.need(len(s.Schedule) <= 255 && validText(s.Schedule) && s.NextRun(0) != 0, "schedule",
			"%q is invalid or never fires, expected five cron fields such as \"30 2 * * *\", or @hourly, "+
				"@daily, @weekly, @monthly or @yearly", s.Schedule)
	}

	hasPlacementOption := s.Stateful || s.Oversubscribe || s.NoFailover
	fitsEveryCell := s.Replicas == 1 && !hasPlacementOption
	l.need(!s.EveryCell || fitsEveryCell, "replicas",
		"replicas all runs one stateless instance per host; it cannot be combined with stateful, oversubscribe or no_failover")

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
