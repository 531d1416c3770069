package join

import (
	"encoding/base32"

	"colloid.net/meshd/seal"
)

const labelToken = "colloid v1 door key"

// Token derives a cluster's join token from its key.
func Token(cluster seal.Key) seal.Key { return seal.Derive(cluster, labelToken) }

var codeEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
