package holder

import (
	"bytes"
	"testing"
)

func FuzzReadMessage(f *testing.F) {
	var seed bytes.Buffer
	if err := WriteMessage(&seed, Call{Method: MethodWrite, Undo: Undo{Snapshot: &Snapshot{}}}, []byte("data")); err != nil {
		f.Fatal(err)
	}

	f.Add(seed.Bytes())
	f.Add(seed.Bytes()[:seed.Len()-1])
	f.Fuzz(func(t *testing.T, raw []byte) {
		input := bytes.NewReader(raw)
		data, err := ReadMessage(input, &Call{}, CallMax, make([]byte, 16))
		if consumed := raw[:len(raw)-input.Len()]; err == nil && !bytes.HasSuffix(consumed, data) {
			t.Errorf("the message %q has the data %q", consumed, data)
		}
	})
}
