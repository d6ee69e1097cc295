"""The text format of the metrics."""

from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.web.metrics import Metric, by_label


class LabelTests(SynchronousTestCase):
    """Label values, such as the name of the network."""

    def test_any_label_value_round_trips(self) -> None:
        """Prometheus would drop the whole scrape for one malformed line."""
        for value in ("shop|prod", 'a"b', "a\\", "a\nb", "{a},b=c", "é"):
            metric = Metric("p2p_info", "gauge", "Help.", by_label("network", {value: 1}))
            [family] = text_string_to_metric_families("".join(f"{line}\n" for line in metric.lines()))
            self.assertEqual([each[:3] for each in family.samples], [("p2p_info", {"network": value}, 1)])
