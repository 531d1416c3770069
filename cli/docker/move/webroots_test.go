package move

import (
	"slices"
	"testing"
)

const renewalFile = `version = 2.1.0
cert = /etc/letsencrypt/live/shop.example/cert.pem

[renewalparams]
authenticator = webroot
webroot_path = /var/www/certbot, /srv/other/,
[[webroot_map]]
shop.example = /var/www/certbot
blog.example = "/srv/my blog"
`

func TestRenewalFilesNameTheirWebroots(t *testing.T) {
	got := webrootsIn(renewalFile + renewalFile)
	if want := []string{"/var/www/certbot", "/srv/other", "/srv/my blog"}; !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}

	for directory, want := range map[string]bool{
		"/var/www": true, "/var/www/certbot": true, "/var/www/certbot/.well-known": true, "/var/www/certbot/images": false, "/var/www/html": false,
	} {
		if servesAny(directory, got) != want {
			t.Errorf("whether %s has the challenges is not %v", directory, want)
		}
	}
}

func FuzzWebrootsIn(f *testing.F) {
	f.Add(renewalFile)
	f.Fuzz(func(t *testing.T, text string) {
		for _, path := range webrootsIn(text) {
			if path[0] != '/' {
				t.Errorf("%q names the webroot %q", text, path)
			}
		}
	})
}
