package ratelog

import "testing"

func TestARepeatedMessageIsLimitedAndHidesNoOther(t *testing.T) {
	const calls = 100
	var l limiter
	for i := range calls {
		if _, isAllowed := l.admit("frequent", 0); isAllowed != (i < burst) {
			t.Fatalf("call %d: allowed is %v", i, isAllowed)
		}
	}

	if _, isAllowed := l.admit("rare", 0); !isAllowed {
		t.Error("another message was dropped")
	}
	if omitted, isAllowed := l.admit("frequent", interval); !isAllowed || omitted != calls-burst {
		t.Errorf("after the interval: allowed is %v, and %d were omitted", isAllowed, omitted)
	}
	if omitted, _ := l.admit("frequent", 2*interval); omitted != 0 {
		t.Errorf("%d calls were counted twice", omitted)
	}
}
