package api

import "testing"

func FuzzParseTransfer(f *testing.F) {
	want := Transfer{Unit: 1, Owner: 1<<64 - 1, Backup: "3f9a1c0b72de", Source: "shop-db-0", Target: "copy-db-0", Salvage: true}
	if got, err := ParseTransfer(want.String()); got != want {
		f.Fatalf("got %+v, %v", got, err)
	}

	f.Add(want.String())
	f.Add(want.String() + " more")
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParseTransfer(text); err == nil && got.String() != text {
			t.Errorf("got %+v", got)
		}
	})
}
