package ring

import (
	"testing"

	"colloid.net/ipc/runnerpb"
)

func FuzzUnmarshal(f *testing.F) {
	f.Add(Marshal(1, nil))
	f.Add(Marshal(2, &runnerpb.Command{Body: &runnerpb.Command_List{List: &runnerpb.List{}}}))
	f.Fuzz(func(t *testing.T, record []byte) {
		command, empty, err := Unmarshal[*runnerpb.Command](record)
		if err != nil {
			return
		}
		again, emptyAgain, err := Unmarshal[*runnerpb.Command](Marshal(7, &runnerpb.Command{Body: command.Body}))
		if err != nil || again.Sequence != 7 || emptyAgain != (command.Body == nil) || empty && !emptyAgain {
			t.Fatalf("%v became %v, %v", command, again, err)
		}
	})
}
