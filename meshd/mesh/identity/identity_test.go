package identity

import "testing"

func TestOnlyThePairSharesASecret(t *testing.T) {
	for i := range byte(16) {
		a, b, relay := New([32]byte{1, i}), New([32]byte{2, i}), New([32]byte{3, i})
		ab, ok := a.Shared(b.Public())
		ba, _ := b.Shared(a.Public())
		if other, _ := relay.Shared(b.Public()); !ok || ab != ba || ab == other {
			t.Fatalf("secrets %x, %x and %x", ab, ba, other)
		}
	}

	for _, small := range []PublicKey{{0}, {1}} {
		if _, ok := New([32]byte{}).Shared(small); ok {
			t.Errorf("accepted the point %x of small order", small)
		}
	}
}

func TestVerifyDoesNotAllocate(t *testing.T) {
	id, message := New([32]byte{}), make([]byte, 200)
	signature := id.Sign(message)
	if n := testing.AllocsPerRun(10, func() { id.Verify(id.Public(), message, signature) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkSignature(b *testing.B) {
	id, message := New([32]byte{}), make([]byte, 200)
	signature := id.Sign(message)
	b.Run("sign", func(b *testing.B) {
		for b.Loop() {
			id.Sign(message)
		}
	})

	b.Run("verify", func(b *testing.B) {
		for b.Loop() {
			id.Verify(id.Public(), message, signature)
		}
	})
}
