package agent

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

const postconfTimeout = 30 * time.Second

// These patterns match the output of postconf.
var (
	filterPattern        = regexp.MustCompile(`(?m)^(\S+/)?(content_filter|smtpd_proxy_filter) = \S+`)
	globalMiltersPattern = regexp.MustCompile(`(?m)^(non_)?smtpd_milters = .*`)
	// A milter is written as inet:HOST:PORT or unix:PATH, and may stand in braces with its options.
	milterAddressPattern = regexp.MustCompile(`\b(inet|unix|local):[^\s,{}]+`)
)

// postfixWarning returns a line of advice if this machine's Postfix has a content filter, and calls
// the milter for all mail. It also returns one if postconf fails, and otherwise "".
//
// The milter recognizes a stranger's message that a filter hands back only by its Received fields,
// and some installations delete those.
func (c *milterConfig) postfixWarning(ctx context.Context) string {
	postconf, err := exec.LookPath("postconf")
	if err != nil {
		postconf, err = exec.LookPath("/usr/sbin/postconf") // often not in the PATH of cron and su
	}
	if err != nil || len(c.Listen) == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, postconfTimeout)
	defer cancel()
	var settings []byte
	for _, flags := range []string{"-nx", "-Px"} { // main.cf, and the options in master.cf
		out, err := exec.CommandContext(ctx, postconf, flags).Output()
		if err != nil {
			return fmt.Sprintf("warning: cannot tell whether Postfix has a filter: %s %s: %v\n", postconf, flags, err)
		}
		settings = append(settings, out...)
	}
	filter := filterPattern.Find(settings)
	if filter == nil || !c.isGlobalMilter(string(settings)) {
		return ""
	}
	return fmt.Sprintf("warning: Postfix has a filter (%s), and main.cf names the agent as a milter. "+
		"The agent may therefore sign strangers' mail, or leave yours unsigned. "+
		"Follow docs/how-to/mail-servers.md#if-postfix-filters-or-forwards-mail\n", filter)
}

// isGlobalMilter reports whether the settings that postconf has printed name one of c's addresses
// in main.cf. It compares only ports and file names, because Postfix may call the host localhost,
// and its paths may be relative to its queue.
func (c *milterConfig) isGlobalMilter(settings string) bool {
	portOrFile := func(address string) string { return address[strings.LastIndexAny(address, ":/")+1:] }
	lists := strings.Join(globalMiltersPattern.FindAllString(settings, -1), "\n")
	for _, named := range milterAddressPattern.FindAllString(lists, -1) {
		if slices.ContainsFunc(c.Listen, func(own string) bool { return portOrFile(own) == portOrFile(named) }) {
			return true
		}
	}
	return false
}
