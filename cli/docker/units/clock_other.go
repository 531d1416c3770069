//go:build !linux

package units

import "time"

func sinceBoot() time.Duration { return 0 }
