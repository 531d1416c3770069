package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestSkippingTheSchemaSelectsNoOtherProject(t *testing.T) {
	for text, isTolerated := range map[string]bool{
		"{name: shop, x-a: 1, services: {web: {image: a}}}":   false,
		"{name: shop, services: {web: {image: a, prots: 1}}}": true,
		"{nme: shop, services: {web: {image: a}}}":            false,
		"{name: [shop], services: {web: {image: a}}}":         false,
		"{name: shop, services: [web]}":                       false,
		"{name: shop, services: {web: {depends_on: 3}}}":      false,
		"{name: shop, services: {web: {volumes: [[]]}}}":      false,
	} {
		file := filepath.Join(t.TempDir(), "compose.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		describe := func(maySkip bool) string {
			p, err := Open(Options{Files: []string{file}, NamesOnly: true, MaySkipSchema: maySkip})
			if err != nil {
				return err.Error()
			}
			return fmt.Sprint(p.Name, p.Defines("shop-web"))
		}

		got, want := describe(true), describe(false)
		if isTolerated == (got == want) || (isTolerated && got != "shoptrue") {
			t.Errorf("%s: got %q without the schema, and %q with it", text, got, want)
		}
	}
}
