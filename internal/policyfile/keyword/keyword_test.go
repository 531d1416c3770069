package keyword

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func example() *Table {
	var keywords Table
	keywords.Bool("delete", new(bool))
	keywords.Size("reserve", 0, 1<<30, func(int64) {})
	keywords.Duration("every", new(time.Duration), time.Second, time.Hour)
	Number(&keywords, "port", new(uint16), 1, 65535)
	keywords.Value("pool", func(string) error { return nil }).Repeatable()
	return &keywords
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"pool a; pool b; reserve 1024mb; every 1h; port 65535": "<nil>",

		"delete false\n delete true": "f:2:2: delete is given twice, first at f:1:1: remove one of them",
		"remove true":                "f:1:1: unknown statement remove, expected delete, reserve, every, port or pool",
		"delete yes":                 "f:1:1: delete: expected true or false",
		"delete true { }":            "f:1:1: delete: expected no block",
		"pool\ndelete":               "f:1:1: pool: expected one value\nf:2:1: delete: expected true or false",
		"reserve 0":                  "<nil>",
		"reserve 100":                "f:1:1: reserve: expected a size from 0 to 1gb, in kb, mb, gb or tb",
		"reserve 16777216tb":         "f:1:1: reserve: expected a size from 0 to 1gb, in kb, mb, gb or tb",
		"every 61m":                  "f:1:1: every: expected a duration from 1s to 1h, in ms, s, m, h or d",
		"port 65537":                 "f:1:1: port: expected a number from 1 to 65535",
	} {
		if got := fmt.Sprint(example().Parse("f", []byte(text))); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func FuzzErrorsQuoteNoSecret(f *testing.F) {
	for _, text := range []string{"hunter2", "port hunter2", "pool ${hunter2}"} {
		f.Add([]byte(text))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		keywords := example()
		keywords.Secret = true
		if err := keywords.Parse("f", text); strings.Contains(fmt.Sprint(err), "hunter2") {
			t.Error(err)
		}
	})
}
