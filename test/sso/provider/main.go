// Command provider is an OpenID Connect provider for tests, which signs everyone in as jane.doe@example.com. It listens on the
// address in its argument. Its client has the ID "client" and the secret "secret".
package main

import (
	"log"
	"net"
	"os"

	"github.com/oauth2-proxy/mockoidc"
)

func main() {
	listener, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	provider, err := mockoidc.NewServer(nil)
	if err != nil {
		log.Fatal(err)
	}

	provider.ClientID, provider.ClientSecret = "client", "secret"
	if err := provider.Start(listener, nil); err != nil {
		log.Fatal(err)
	}
	select {}
}
