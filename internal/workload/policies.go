package workload

import (
	"cmp"
	"encoding/hex"
	"math"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload/syntax"
)

// This file parses the lifecycle and placement keys.

func readFailover(r *blockReader, s *syntax.Statement) {
	policies := [...]Failover{FailoverAP, FailoverQuorum}
	r.spec.Failover = policies[r.choice(s.Arguments[0], "ap", "quorum")]
}

func readRestart(r *blockReader, s *syntax.Statement) {
	word := s.Arguments[0]
	limit, isLimited := strings.CutPrefix(word.Text, "on-failure:")
	if !isLimited {
		r.spec.Restart = RestartPolicy(r.choice(word, "always", "on-failure", "never"))
		return
	}

	word.Text = limit
	r.spec.Restart = RestartOnFailure
	r.spec.RestartLimit = uint16(r.number(word, 1, math.MaxUint16, "a number of restarts from 1 to 65535"))
}

// restartWord returns the argument of the key restart.
func (s *Spec) restartWord() string {
	if s.RestartLimit == 0 {
		return s.Restart.String()
	}
	return s.Restart.String() + ":" + strconv.Itoa(int(s.RestartLimit))
}

// ExitFilledDisk stands for the exit code of a container that its host has stopped for filling the disk. The container stays
// stopped, whatever its restart policy. No program can exit with a negative code.
const ExitFilledDisk = -2

// GivesUp reports whether a service whose instance has exited for good with a code has used up its restarts. It then keeps
// its place, and tries again when a dependency returns. A job has simply failed.
func (s *Spec) GivesUp(exitCode int32) bool {
	isLimited := s.RestartLimit > 0 || s.LooksLikeTask()
	return isLimited && !s.Job && exitCode > 0
}

// LooksLikeTask reports whether a service may be a one-off task, such as one that sends mail, which a restart would repeat. Unless
// it has a dependant or has been good, such a service gets no restarts.
func (s *Spec) LooksLikeTask() bool {
	isReachable := len(s.Ports)+len(s.VIPs)+len(s.Ingress) > 0 || s.NetworkMode == NetworkHost
	hasDefaultPolicy := !s.Job && s.Restart == RestartOnFailure && s.RestartLimit == 0
	return s.MayBeTask && hasDefaultPolicy && !isReachable
}

func readDiscardOutput(r *blockReader, s *syntax.Statement) {
	r.spec.DiscardsOutput = r.boolean(s.Arguments[0])
}

const updateUsage = "[max_unavailable=NUMBER] [min_ready=10s] [rollback=true|false] [deadline=2m] [stop_first=true|false] [check_ports=true|false]"

func readUpdate(r *blockReader, s *syntax.Statement) {
	update := &r.spec.Update
	r.options(s.Arguments, updateUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "max_unavailable":
			update.UnavailableMax = uint8(r.number(value, 1, math.MaxUint8, "a number from 1 to 255"))
		case "min_ready":
			update.MinReadySeconds = uint16(r.seconds(value, 1, math.MaxUint16))
		case "stop_first":
			update.StopFirst = r.boolean(value)
		case "check_ports":
			update.SkipsPorts = !r.boolean(value)
		case "rollback":
			update.AutoRollback = r.boolean(value)
		case "deadline":
			update.DeadlineSeconds = uint16(r.seconds(value, 1, math.MaxUint16))
		default:
			return false
		}

		return true
	})
}

// milliseconds parses a duration in the range [least, most] milliseconds.
func (r *blockReader) milliseconds(word syntax.Word, least, most uint32) uint32 {
	value, ok := parseDuration(word.Text)
	if !ok || value < least || value > most {
		r.expected(word, "a duration from "+formatUnits(least, durationUnits)+" to "+
			formatUnits(most, durationUnits)+", as in 500ms, 2s, 5m or 1h")
		return 0
	}
	return value
}

// seconds parses a whole number of seconds in the range [least, most].
func (r *blockReader) seconds(word syntax.Word, least, most uint32) uint32 {
	value, ok := parseDuration(word.Text)
	wholeSeconds := ok && value%1000 == 0
	if !wholeSeconds || value/1000 < least || value/1000 > most {
		r.expected(word, "whole seconds from "+strconv.Itoa(int(least))+"s to "+strconv.Itoa(int(most))+
			"s, as in 10s or 2m")
		return 0
	}
	return value / 1000
}

const healthUsage = "tcp PORT|http PORT PATH|exec WORD...|none|default " +
	"[interval=2s] [timeout=1s] [failures=3] [start_period=0s]"

// readHealth parses options from the end, because an exec check has any number of arguments. An argument that looks
// like an option must be quoted.
func readHealth(r *blockReader, s *syntax.Statement) {
	h, words := &r.spec.Health, s.Arguments
	first := len(words)
	for first > 1 && !words[first-1].Quoted && healthOption(words[first-1].Text) {
		first--
	}

	r.options(words[first:], healthUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "interval":
			h.IntervalMillisecond = r.milliseconds(value, healthIntervalMin, healthIntervalMax)
		case "timeout":
			h.TimeoutMillisecond = r.milliseconds(value, healthTimeoutMin, healthTimeoutMax)
		case "start_period":
			h.StartPeriodMillisecond = r.milliseconds(value, 0, healthIntervalMax)
		case "failures":
			h.FailuresMax = uint8(r.number(value, 1, math.MaxUint8, "a number from 1 to 255"))
		}

		return true
	})

	kinds := []string{"default", "tcp", "http", "exec", "none"}
	h.Kind = HealthKind(r.choice(words[0], kinds...))
	if h.Kind.String() != words[0].Text {
		return
	}

	words = words[1:first]
	count := [...][2]int{
		HealthDefault: {0, 0}, HealthTCP: {1, 1}, HealthHTTP: {2, 2}, HealthExec: {1, many}, HealthNone: {0, 0},
	}[h.Kind]

	switch {
	case len(words) < count[0]:
		r.fail(s.End, "health %s lacks an argument, expected health %s", h.Kind, healthUsage)
	case len(words) > count[1]:
		r.expected(words[count[1]], "health "+healthUsage)
	case h.Kind == HealthExec:
		h.Command = texts(words)
	case h.Kind == HealthTCP, h.Kind == HealthHTTP:
		h.Port = uint16(r.number(words[0], 1, math.MaxUint16, "a port from 1 to 65535"))
		if h.Kind == HealthHTTP {
			h.Path = words[1].Text
		}
	}
}

// healthOption reports whether a bare word is an option of the health key.
func healthOption(text string) bool {
	name, _, assigned := strings.Cut(text, "=")
	switch name {
	case "interval", "timeout", "failures", "start_period":
		return assigned
	}
	return false
}

func readConstraint(r *blockReader, s *syntax.Statement) {
	label, value, assigned := strings.Cut(s.Arguments[0].Text, "=")
	label, negate := strings.CutSuffix(label, "!")
	if !assigned || !validLabel(label) || !validLabel(value) {
		r.expected(s.Arguments[0], "LABEL=VALUE or LABEL!=VALUE with letters, digits, _ . - / in both")
		return
	}
	r.place(s)
	r.spec.Constraints = append(r.spec.Constraints, Constraint{label, value, negate})
}

func readArchitecture(r *blockReader, s *syntax.Statement) {
	r.spec.Architecture = s.Arguments[0].Text
	if r.spec.Architecture == "" {
		r.expected(s.Arguments[0], "an architecture, for instance amd64 or arm64")
	}
}

func readStopGrace(r *blockReader, s *syntax.Statement) {
	r.spec.StopGraceSeconds = uint16(r.seconds(s.Arguments[0], 1, StopGraceSecondsMax))
}

func readUser(r *blockReader, s *syntax.Statement) {
	r.spec.User = s.Arguments[0].Text
	if r.spec.User == "" {
		r.expected(s.Arguments[0], "NAME, UID, NAME:GROUP or UID:GID")
	}
}

func readPriority(r *blockReader, s *syntax.Statement) {
	value, err := strconv.ParseInt(s.Arguments[0].Text, 10, 8)
	if err != nil || s.Arguments[0].Text[0] == '+' {
		r.expected(s.Arguments[0], "a number from -128 to 127")
	}
	r.spec.Priority = int8(value)
}

func readExtension(r *blockReader, s *syntax.Statement) {
	record, err := hex.DecodeString(s.Arguments[0].Text)
	if err != nil || len(record) == 0 {
		r.expected(s.Arguments[0], "a record in hexadecimal digits, as written by export")
		return
	}
	r.place(s)
	r.spec.UnknownInformative = append(r.spec.UnknownInformative, record)
}

// DockerRetryTime returns how long Docker goes on with a check that fails after its start period.
func (h *Health) DockerRetryTime() time.Duration {
	const interval, retries = 30 * time.Second, 3 // its defaults
	return cmp.Or(time.Duration(h.IntervalMillisecond)*time.Millisecond, interval) * time.Duration(cmp.Or(h.FailuresMax, retries))
}

// StopGraceSecondsDefault is the stop_grace of a workload that sets none.
const StopGraceSecondsDefault = 10
