"""All rows, in the order in which they run. Unless a row says otherwise, one client makes one call at a time to one member with default settings."""

from rows import commands, features, keys, large, leases, lists, members, proxies, security, v2, watches

AREAS = keys, watches, leases, large, lists, security, v2, proxies, commands, members, features
ROWS = [row for area in AREAS for fixture in area.FIXTURES for row in fixture.rows]
