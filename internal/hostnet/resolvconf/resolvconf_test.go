package resolvconf

import (
	"reflect"
	"testing"
)

const sample = `# x
domain a
search b c ; d
nameserver 127.0.0.53
nameserver fe80::1%lo
nameserver x
  nameserver 192.0.2.1 trailing
nameserver 192.0.2.2
options ndots:2
options edns0`

func TestParse(t *testing.T) {
	const want = "nameserver 127.0.0.53\nnameserver fe80::1%lo\nnameserver 192.0.2.1\nsearch b c\noptions ndots:2 edns0\n"
	if got := Parse(sample).String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		c := Parse(text)
		if again := Parse(c.String()); len(c.Servers) > ServersMax || !reflect.DeepEqual(c, again) {
			t.Fatalf("%q became %v and then %v", text, c, again)
		}
	})
}
