package testbed

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
)

// DigTXT returns the text of each TXT record that dig gets for name from server.
func DigTXT(server, name string) ([]string, error) {
	texts, err := Dig(server, "+short", name, "TXT")
	for i, text := range texts {
		texts[i] = strings.NewReplacer(`" "`, "", `"`, "").Replace(text)
	}
	return texts, err
}

// Dig asks server with the real dig, and returns the records in the answers. It never retries,
// and ignores ~/.digrc.
func Dig(server string, args ...string) (records []string, err error) {
	host, port, _ := net.SplitHostPort(server)
	options := []string{"@" + host, "-p", port, "+noall", "+answer", "+tries=1",
		fmt.Sprint("+time=", Timeout.Seconds())}
	cmd := exec.Command("dig", append(options, args...)...)
	cmd.Env = append(cmd.Environ(), "HOME=/nonexistent") // older versions lack the flag -r
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("dig at %s: %w\n%s", server, err, out)
	}
	for line := range strings.Lines(string(out)) {
		records = append(records, strings.Join(strings.Fields(line), " "))
	}
	return records, nil
}
