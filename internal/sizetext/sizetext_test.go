package sizetext

import "testing"

func TestParse(t *testing.T) {
	const invalid = -1
	for text, want := range map[string]int64{
		"4kb": 4 << 10, "512M": 512 << 20, "256Mi": 256 << 20, "1.5GiB": 3 << 29, "2tb": 2 << 40, "0.0001k": 1, "0mb": 0,
		"100": invalid, "mb": invalid, "-1mb": invalid, "1 mb": invalid, "1e3mb": invalid, "8388608tb": invalid,
	} {
		got, ok := Parse(text)
		if ok != (want != invalid) || (ok && got != want) {
			t.Errorf("Parse(%q) = %d, %v, want %d", text, got, ok, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("1.5gb")
	f.Fuzz(func(t *testing.T, text string) {
		bytes, ok := Parse(text)
		if bytes < 0 {
			t.Fatalf("Parse(%q) = %d", text, bytes)
		}

		hasUnit := ok && bytes != 0 && bytes%1024 == 0
		if again, _ := Parse(Format(bytes)); hasUnit && again != bytes {
			t.Errorf("%q is %d, but its format %q is %d", text, bytes, Format(bytes), again)
		}
	})
}
