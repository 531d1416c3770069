package attach

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
)

func TestJoiningReaderKeepsTheOrderOfKinds(t *testing.T) {
	var sent bytes.Buffer
	frames := NewWriter(&sent)
	for _, kind := range []Kind{KindOutput, KindOutput, KindErrors, KindOutput, KindSignal, KindSignal} {
		if err := frames.Write(kind, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}

	var got []string
	for reader := NewJoiningReader(&sent); ; {
		kind, payload, err := reader.Next()
		if err != nil {
			break
		}
		got = append(got, fmt.Sprintf("%d %s", kind, payload))
	}
	if want := []string{"6 xx", "7 x", "6 x", "9 x", "9 x"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
