package sso

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// maxGroupNamesInError limits the groups or claims that an error message lists.
const maxGroupNamesInError = 10

// roleForClaims returns the widest role that the user's groups grant. On failure, the error wraps
// an [api.Problem] with a message for the user. The rest of the error is for the log, because only
// the console's operator can fix the cause.
func (p *Provider) roleForClaims(claims map[string]any) (role string, err error) {
	const advice = " Ask the administrator of this console to check the node's log."
	claim := p.config.GroupsClaim
	value, present := claims[claim]
	if !present && hasGroupOverage(claims, claim) {
		return "", fmt.Errorf("%w: the identity provider omitted claim %q, because the user is in too many groups. "+
			"In Microsoft Entra, choose \"Groups assigned to the application\" under Token configuration, "+
			"or use app roles and groups_claim = \"roles\"",
			forbiddenError("Your identity provider did not send your groups, "+
				"because you are in too many."+advice), claim)
	}
	if !present {
		return "", fmt.Errorf("%w: the identity provider did not send claim %q, only %s. "+
			"Configure it to send the user's groups, or change groups_claim or scopes",
			forbiddenError("Your identity provider did not send your groups."+advice),
			claim, formatNames(slices.Sorted(maps.Keys(claims))))
	}
	groups, ok := parseNamesClaim(value)
	if !ok {
		return "", fmt.Errorf("%w: claim %q is not a list of names: %.200q. "+
			"Set groups_claim to the claim that lists the user's groups",
			forbiddenError("Your identity provider sent your groups in an unsupported format."+advice),
			claim, fmt.Sprint(value))
	}
	for _, role := range grantableRoles {
		for group, groupRole := range p.config.RoleByGroup {
			if groupRole == role && slices.ContainsFunc(groups, func(g string) bool { return sameGroup(g, group) }) {
				return role, nil
			}
		}
	}
	message := "You are not a member of any group"
	if len(groups) > 0 {
		message = "None of your groups has access to this console. According to your identity provider, you are in " +
			formatNames(groups)
	}
	return "", fmt.Errorf("%w: web.oidc.group_roles lists only %s",
		forbiddenError(message+". Ask the administrator of this console."),
		formatNames(slices.Sorted(maps.Keys(p.config.RoleByGroup))))
}

// sameGroup reports whether a group in a claim is the configured group. Keycloak sends full paths,
// so its group dns-admins appears as /dns-admins. A nested group such as /sales/dns-admins does not
// match, because the manager of sales could have created it.
func sameGroup(claimed, configured string) bool {
	return strings.TrimPrefix(claimed, "/") == strings.TrimPrefix(configured, "/")
}

// hasGroupOverage reports whether a claim that is absent was omitted because the user has too many
// groups, as Microsoft Entra does above 200. The provider then either lists the claim in _claim_names
// (OpenID Connect Core, section 5.6.2) or sets hasgroups.
func hasGroupOverage(claims map[string]any, claim string) bool {
	distributed, _ := claims["_claim_names"].(map[string]any)
	_, isDistributed := distributed[claim]
	hasGroups, _ := claims["hasgroups"].(bool)
	isFlagged := hasGroups && claim == "groups"
	return isDistributed || isFlagged
}

// parseNamesClaim parses a claim that is a list of names or a single name. It accepts null, which
// some providers send for an empty list.
func parseNamesClaim(value any) (names []string, ok bool) {
	if single, ok := value.(string); ok {
		return []string{single}, true
	}
	all, ok := value.([]any)
	ok = ok || value == nil
	for _, item := range all {
		name, isName := item.(string)
		if !isName {
			return nil, false
		}
		names = append(names, name)
	}
	return names, ok
}

// formatNames quotes names for an error message, limiting their number and length.
func formatNames(names []string) string {
	more := ""
	if len(names) > maxGroupNamesInError {
		names, more = names[:maxGroupNamesInError], fmt.Sprintf(" and %d more", len(names)-maxGroupNamesInError)
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = fmt.Sprintf("%.60q", name)
	}
	return strings.Join(quoted, ", ") + more
}
