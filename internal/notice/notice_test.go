package notice

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestNoticesAreBoundedAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Board
		for i := range 2 * noticesMax {
			b.Post(strconv.Itoa(i), "")
		}

		time.Sleep(Shown - time.Second)
		if b.Post("3", ""); len(b.List()) != noticesMax {
			t.Errorf("got %v", b.List())
		}

		time.Sleep(time.Minute)
		if list := b.List(); len(list) != 1 || list[0].Text != "3" {
			t.Errorf("got %v, want only the repeated notice", list)
		}
	})
}
