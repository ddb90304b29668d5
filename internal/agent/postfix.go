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

// These patterns match the output of postconf. An option from master.cf begins with its service.
var (
	filterPattern        = regexp.MustCompile(`(?m)^(\S+/)?(content_filter|smtpd_proxy_filter) = \S+`)
	globalMiltersPattern = regexp.MustCompile(`(?m)^(non_)?smtpd_milters = .*`)
	anyMiltersPattern    = regexp.MustCompile(`(?m)^(\S+/)?(non_)?smtpd_milters = .*`)
	// A table or another instance may name a milter that postconf does not show.
	hiddenMiltersPattern = regexp.MustCompile(`(?m)^(\S+/)?(smtpd_milter_maps|multi_instance_directories) = \S`)
	noCountPattern       = regexp.MustCompile(`(?m)^(\S+/)?smtpd_client_connection_count_limit = 0$`)
	localServicePattern  = regexp.MustCompile(`^(127\.|localhost:|\[::1\])`)
	// A milter is written as inet:HOST:PORT or unix:PATH, and may stand in braces with its options.
	milterAddressPattern = regexp.MustCompile(`\b(inet|unix|local):[^\s,{}]+`)
)

// checkPostfix returns a warning if this machine's Postfix never calls the milter, or if it has a
// content filter and calls the milter for all mail. It also returns one if postconf fails. The error is
// a setting that makes the milter defer good mail.
//
// The milter recognizes a stranger's message that a filter hands back only by its Received fields,
// and some installations delete those.
func (c *milterConfig) checkPostfix(ctx context.Context) (warning string, err error) {
	postconf, err := exec.LookPath("postconf")
	if err != nil {
		postconf, err = exec.LookPath("/usr/sbin/postconf") // often not in the PATH of cron and su
	}
	if err != nil || len(c.Listen) == 0 {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, postconfTimeout)
	defer cancel()
	var settings string
	for _, flags := range []string{"-nx", "-Px"} { // main.cf, and the options in master.cf
		out, err := exec.CommandContext(ctx, postconf, flags).Output()
		if err != nil {
			return fmt.Sprintf("cannot tell how Postfix is set up: %s %s: %v", postconf, flags, err), nil
		}
		settings += string(out)
	}
	if !c.isNamedIn(anyMiltersPattern, settings) && !hiddenMiltersPattern.MatchString(settings) {
		return "Postfix never calls the agent, so the agent signs none of its mail. " +
			"Follow docs/how-to/mail-servers.md#postfix", nil
	}
	if filter := filterPattern.FindString(settings); filter != "" && c.isNamedIn(globalMiltersPattern, settings) {
		warning = fmt.Sprintf("Postfix has a filter (%s), and main.cf names the agent as a milter. "+
			"The agent may therefore sign strangers' mail, or leave yours unsigned. "+
			"Follow docs/how-to/mail-servers.md#if-postfix-filters-or-forwards-mail", filter)
	}
	return warning, c.checkConnectionCount(settings)
}

// checkConnectionCount returns an error if settings make [isInMyNetworks] true for strangers. A filter's
// way back often has no limit, but strangers cannot reach it, or it does not call the milter.
func (c *milterConfig) checkConnectionCount(settings string) error {
	for _, match := range noCountPattern.FindAllStringSubmatch(settings, -1) {
		service := match[1]
		ownMilters := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(service) + `smtpd_milters =.*`)
		skipsAgent := service != "" && ownMilters.MatchString(settings) && !c.isNamedIn(ownMilters, settings)
		if !skipsAgent && !localServicePattern.MatchString(service) {
			return fmt.Errorf("with %s, every client seems to be in mynetworks, so the agent may defer incoming mail. "+
				"Set a high limit instead, and reload Postfix", match[0])
		}
	}
	return nil
}

// isNamedIn reports whether one of c's addresses is in those of the settings that match lists. It
// compares only ports and file names, because Postfix may call the host localhost, and its paths may be
// relative to its queue.
func (c *milterConfig) isNamedIn(lists *regexp.Regexp, settings string) bool {
	portOrFile := func(address string) string { return address[strings.LastIndexAny(address, ":/")+1:] }
	lines := strings.Join(lists.FindAllString(settings, -1), "\n")
	for _, named := range milterAddressPattern.FindAllString(lines, -1) {
		if slices.ContainsFunc(c.Listen, func(own string) bool { return portOrFile(own) == portOrFile(named) }) {
			return true
		}
	}
	return false
}
