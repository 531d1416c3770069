package store

import "testing"

func TestDeployKeyNamesOnlyItsOwnLocalImages(t *testing.T) {
	for name, want := range map[string]bool{
		"localhost/shop-web:1": true, "localhost/shop": true, "localhost/shop/web": true, "ghcr.io/team/web:1": true,
		"localhost/blog:1": false, "localhost/shopping": false, "localhost:443/blog": false, "LOCALHOST:443/blog": false,
	} {
		err := checkLocalNames([]string{name}, []string{"shop-"})
		if (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}
