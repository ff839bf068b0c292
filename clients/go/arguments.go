// Defaults and checks of arguments, and names in URLs.

package queen

import (
	"net/url"
	"strings"
	"time"
)

func orZero[T any](options *T) (value T) {
	if options != nil {
		value = *options
	}
	return value
}

func checkDuration(name string, value, most time.Duration) error {
	if value < 0 || value > most {
		return invalid("%s must be from 0 to %v, not %v", name, most, value)
	}
	return nil
}

func checkCount(name string, value, most int) error {
	if value < 0 || value > most {
		return invalid("%s must be from 1 to %d, or 0 for the default, not %d", name, most, value)
	}
	return nil
}

func checkLease(lease time.Duration) error {
	if lease != 0 && lease < time.Second {
		return invalid("Lease must be a second or more, not %v", lease)
	}
	return nil
}

func checkQueue(queue string) error {
	if queue == "" {
		return invalid("the name of the queue is empty")
	}
	return nil
}

// milliseconds rounds up.
func milliseconds(d time.Duration) int64 { return int64((d + time.Millisecond - 1) / time.Millisecond) }

// seconds rounds up.
func seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

// escape makes a name safe as a segment of a path, and as a value in a query.
func escape(name string) string {
	return strings.ReplaceAll(strings.ReplaceAll(url.QueryEscape(name), "+", "%20"), ".", "%2E")
}

// parameter continues a query, unless the value is empty.
func parameter(name, value string) string {
	if value == "" {
		return ""
	}
	return "&" + name + "=" + escape(value)
}
