package gap

import (
	"testing"
	"time"

	"colloid.net/meshd/clock"
)

const hold = time.Minute

func at(seconds int) clock.Instant {
	return clock.Instant(time.Hour + time.Duration(seconds)*time.Second)
}

func lostAt(seconds int, cause Cause) *Tracker {
	t := new(Tracker)
	t.Serve(at(0))
	t.Lose(at(seconds), cause)
	return t
}

func TestWhatOpensAGap(t *testing.T) {
	for _, test := range []struct {
		cause   Cause
		seconds int
		end     clock.Instant
	}{
		{Stopped, 1, at(61)}, {Lost, 1, at(61)}, {Crashed, 60, at(120)}, {Crashed, 59, 0}, {Quit, 100, 0}, {Unhealthy, 100, 0},
	} {
		if got := lostAt(test.seconds, test.cause).End(hold); got != test.end {
			t.Errorf("%+v: the gap ends at %v", test, got)
		}
	}
}

func TestACrashLoopOpensOneGap(t *testing.T) {
	db := lostAt(100, Crashed)
	for second := 110; second < 1000; second += 10 {
		if hasReturned := db.Serve(at(second)); hasReturned != (second == 110) {
			t.Fatalf("at %d s: returned is %v", second, hasReturned)
		}
		db.Lose(at(second+5), Crashed)
	}

	if db.End(hold) != at(110) || db.Settled(hold) != at(125) {
		t.Errorf("got %+v", db)
	}
}

func TestExcuses(t *testing.T) {
	db, app := lostAt(100, Crashed), lostAt(105, Crashed)
	if got := db.Excuse(app); got != at(280) {
		t.Errorf("the database excuses the application until %v, want three minutes", got)
	}
	if app.Excuse(db) != 0 {
		t.Error("the database is excused by the crash that it has caused")
	}

	db.Serve(at(175))
	if got := db.Excuse(app); got != at(190) {
		t.Errorf("after its return, the excuse lasts until %v", got)
	}

	if lostAt(105, Stopped).Excuse(lostAt(100, Stopped)) == 0 {
		t.Error("an application that has moved before its database is not excused")
	}
}
