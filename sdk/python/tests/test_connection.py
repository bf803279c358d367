"""The checks of a silent connection."""

import unittest
from unittest import mock

from anchorhold._connection import Connection


class Checks(unittest.TestCase):
    def test_a_watch_joins_the_check_that_is_running(self) -> None:
        connection = Connection(lambda _: mock.Mock(), None)

        def check_while_another_asks(*_: object) -> mock.Mock:
            self.assertFalse(connection.is_lost(connection.channel, 0.01))
            return mock.Mock()

        with mock.patch.object(connection, "_check", side_effect=check_while_another_asks) as check:
            for count in 1, 2:
                self.assertTrue(connection.is_lost(connection.channel))
                self.assertEqual(check.call_count, count)
