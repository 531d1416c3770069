package compose

import (
	"strings"
	"testing"
)

func TestSelfContainedProjectNeedsAName(t *testing.T) {
	const services = "services:\n  web:\n    image: nginx\n"
	open := func(text, name string) (*Project, error) {
		return Open(Options{Files: []string{"-"}, Input: []byte(text), Name: name, SelfContained: true})
	}

	if _, err := open(services, ""); err == nil || !strings.Contains(err.Error(), "has no name") {
		t.Errorf("without a name: got %v", err)
	}
	if p, err := open("name: shop\n"+services, ""); err != nil || p.Name != "shop" {
		t.Errorf("with a name in the file: got %+v, %v", p, err)
	}
	if p, err := open("name: shop\n"+services, "blog"); err != nil || p.Name != "blog" {
		t.Errorf("with a name that overrides the file's: got %+v, %v", p, err)
	}
}
