"""Tests the results file, the page and the capacity model. They need neither a broker nor a client library."""

import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

from markdown import median_and_range, replace_block
from report import PUBLISHED_DIR, render_pages
from results import PERCENTILES, Results, Run
from sizing import Load, Model, fit


def run_at(commit: str) -> Run:
    return {"date": "2026-01-01 00:00 UTC", "commit": commit, "command": "cargo xtask bench", "machine": "2 cores"}


class ReportTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name).resolve()
        self.results = Results(self.directory)

    def test_published_pages_match_published_results(self) -> None:
        for path, content in render_pages(Results(PUBLISHED_DIR)).items():
            self.assertTrue(path.read_text("utf-8") == content, f"{path} is stale; run `cargo xtask bench --page`")

    def test_later_run_replaces_only_the_systems_that_it_measured(self) -> None:
        for system in ("thalweg", "other"):
            self.results.merge("long-link", system, system, run_at("first"), [{"mb_per_second": 10}])
        self.results.save()
        later = Results(self.directory)
        later.merge("long-link", "thalweg", "thalweg", run_at("second"), [{"mb_per_second": 40}])
        page = render_pages(later)[self.directory / "README.md"]
        self.assertIn("| Throughput, MB/s | 40 | 10 |", page)
        self.assertIn("commit first", page)
        self.assertIn("commit second", page)

    def test_plot_omits_percentiles_with_too_few_records(self) -> None:
        latencies = {f"{name}_p{rank:g}": rank for name in ("publish", "end_to_end") for rank in PERCENTILES}
        self.results.merge("ordinary-200", "thalweg", "a < b", run_at(""), [latencies | {"records": 4000}])
        plot = ElementTree.fromstring(render_pages(self.results)[self.directory / "ordinary-200.svg"])
        texts = {element.text for element in plot}
        self.assertLessEqual({"p99", "a < b"}, texts)
        self.assertNotIn("p99.9", texts)

    def test_value_is_the_median_and_not_the_best_round(self) -> None:
        self.assertEqual(median_and_range([1234.5, 0.01234, 2.5]), "2.50 (0.0123 to 1,234)")

    def test_fit_recovers_the_costs_that_generated_the_usage(self) -> None:
        model, loads = Model(1, 0.5, 8, 0.25, 2), [Load(600, 200, 1), Load(600, 2000, 2), Load(300, 1000, 100)]
        self.assertEqual(fit(Model(1, 0.5), [(load, model.predict(load)) for load in loads]), model)
        self.assertEqual(model.predict(Load(10)), 6)

    def test_fit_has_no_negative_costs(self) -> None:
        loads = [Load(0, 100, 1), Load(0, 2100, 2), Load(0, 1100, 101)]
        self.assertEqual(fit(Model(), list(zip(loads, [1, 1, 301]))), Model(per_mb=3))
        self.assertEqual(fit(Model(), list(zip(loads, [300, 4300, 1]))), Model(traffic=100, per_request=2))

    def test_page_without_markers_is_an_error(self) -> None:
        self.assertRaises(ValueError, replace_block, "# Title\n", "a block", "text")
