package quorate

import (
	"testing"
	"time"
)

// A step that returns just before the job's timeout needs the end of the lease to save its outcome.
func TestLeaseLastsToItsEndOnceTheHandlerIsStopped(t *testing.T) {
	endsAt := time.Now().Add(time.Hour)
	for deadline, isWhole := range map[time.Time]bool{{}: false, endsAt.Add(time.Minute): false, endsAt.Add(-time.Second): true} {
		left := (&lease{length: time.Hour, endsAt: endsAt, deadline: deadline}).timeLeft()
		if got := left >= time.Until(endsAt); got != isWhole {
			t.Errorf("deadline %v: %v are left of a lease that ends in %v", deadline, left, time.Until(endsAt))
		}
	}
}
