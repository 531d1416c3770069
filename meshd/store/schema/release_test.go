package schema

import "testing"

func FuzzImageKey(f *testing.F) {
	f.Add(ImageKey(1, [32]byte{2}))
	f.Fuzz(func(t *testing.T, name string) {
		_, image, _ := SplitImage(name)
		key := ImageKey(7, image)
		cell, again, ok := SplitImage(key)
		if owner, _ := WriterOf([]byte(key)); !ok || cell != 7 || owner != 7 || again != image {
			t.Errorf("%s is image %x of cell %v, and owned by %v", key, again, cell, owner)
		}
	})
}
