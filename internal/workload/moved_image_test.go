package workload

import "testing"

func TestMovedImageLastsAsLongAsTheImageLine(t *testing.T) {
	first, second := MovedImage{Digest: [32]byte{1}}, MovedImage{Digest: [32]byte{2}}
	for name, c := range map[string]struct {
		image     string
		own, want MovedImage
	}{
		"same line":    {image: "db:1", want: first},
		"changed line": {image: "db:2"},
		"another move": {image: "db:1", own: second, want: second},
	} {
		next := &Spec{Image: c.image, MovedImage: c.own}
		next.Inherit(&Spec{Image: "db:1", MovedImage: first})
		if next.MovedImage != c.want {
			t.Errorf("%s: got %x, want %x", name, next.MovedImage, c.want)
		}
	}

	if back := RolledBack(&Spec{Image: "db:1", MovedImage: first}, &Spec{Image: "db:2"}); back.MovedImage != first {
		t.Errorf("a rollback has %x", back.MovedImage)
	}
}
